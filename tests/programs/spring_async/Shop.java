package shop;

import java.util.concurrent.CompletableFuture;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;

/** Prints a line for each charge, and then outlasts the async timeout. */
@SpringBootApplication
@RestController
public class Shop {
  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }

  @PostMapping("/slow")
  CompletableFuture<String> slow(@RequestHeader("Idempotency-Key") String key) {
    System.out.println("charged " + key);
    return new CompletableFuture<>();
  }
}
