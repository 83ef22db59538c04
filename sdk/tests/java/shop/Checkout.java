package shop;

import com.stripe.StripeClient;
import com.stripe.exception.CardException;
import com.stripe.exception.InvalidRequestException;
import com.stripe.exception.StripeException;
import com.stripe.model.PaymentIntent;
import com.stripe.net.RequestOptions;
import com.stripe.param.PaymentIntentCreateParams;
import java.util.Map;
import oncegate.Attempt;
import oncegate.FinalException;
import oncegate.spring.JournalStep;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@Service
class Checkout {
  private final Baskets baskets;
  private final Purchases purchases;
  private final StripeClient stripe;

  record Receipt(long purchase, String charge) {}

  Checkout(Baskets baskets, Purchases purchases, StripeClient stripe) {
    this.baskets = baskets;
    this.purchases = purchases;
    this.stripe = stripe;
  }

  @JournalStep("checkout")
  @PreAuthorize("hasRole('CUSTOMER')")
  @Transactional
  public Receipt pay(String basketId, String card) throws StripeException {
    Basket basket = baskets.findById(basketId).orElseThrow();
    basket.reserve();
    Purchase purchase = purchases.save(new Purchase(basket.id));
    purchase.charge = Attempt.current()
        .payload(Map.of("basket", basket.id, "cents", basket.cents))
        .call("charge", String.class, key -> charge(basket, card, key));
    return new Receipt(purchase.id, purchase.charge);
  }

  private String charge(Basket basket, String card, String key) throws StripeException {
    var payment = PaymentIntentCreateParams.builder()
        .setAmount(basket.cents).setCurrency("eur").putMetadata("order", basket.id)
        .addPaymentMethodType("card").setPaymentMethod(card).setConfirm(true).build();
    try {
      PaymentIntent intent = stripe.v1().paymentIntents()
          .create(payment, RequestOptions.builder().setIdempotencyKey(key).build());
      if (intent.getStatus().startsWith("requires_")) { // Such as 3-D Secure. No money has moved.
        throw new FinalException("Declined", intent.getStatus(), null);
      }
      return intent.getId();
    } catch (CardException | InvalidRequestException refusal) {
      if (refusal.getStatusCode() == 429) { // It says nothing about an earlier call.
        throw refusal;
      }
      throw new FinalException("Declined", refusal.getStripeError().getMessage(), null);
    }
  }
}
