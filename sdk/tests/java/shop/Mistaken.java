package shop;

import oncegate.spring.JournalStep;
import org.springframework.context.annotation.Profile;
import org.springframework.stereotype.Service;

/** A service with which the application must not start. */
@Service
@Profile("mistaken")
class Mistaken {
  @JournalStep("order")
  public Purchase order() {
    return new Purchase();
  }
}
