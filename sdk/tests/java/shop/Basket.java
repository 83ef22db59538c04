package shop;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Version;
import org.springframework.http.HttpStatus;
import org.springframework.web.server.ResponseStatusException;

@Entity
class Basket {
  @Id String id;
  @Version long version;
  long cents;
  int stock;

  void reserve() {
    if (stock == 0) {
      throw new ResponseStatusException(HttpStatus.CONFLICT, "sold out");
    }
    stock--;
  }
}
