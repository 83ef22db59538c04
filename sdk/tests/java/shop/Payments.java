package shop;

import com.stripe.exception.StripeException;
import oncegate.FinalException;
import org.springframework.http.HttpStatus;
import org.springframework.http.ProblemDetail;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.ResponseStatus;
import org.springframework.web.bind.annotation.RestController;

@RestController
record Payments(Checkout checkout) {
  record Payment(String basket, String card) {}

  @PostMapping("/payments")
  @ResponseStatus(HttpStatus.CREATED)
  Checkout.Receipt pay(@RequestBody Payment payment) throws StripeException {
    return checkout.pay(payment.basket(), payment.card());
  }

  @ExceptionHandler
  ProblemDetail declined(FinalException decline) {
    return ProblemDetail.forStatusAndDetail(HttpStatus.PAYMENT_REQUIRED, decline.getMessage());
  }
}
