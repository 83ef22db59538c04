package shop;

import jakarta.persistence.Column;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;

/** No unique index on the basket hides a second execution. */
@Entity
class Purchase {
  @Id @GeneratedValue Long id;
  String basket;
  String charge;
  @Column(unique = true) String seat;

  Purchase() {}

  Purchase(String basket) {
    this.basket = basket;
  }
}
