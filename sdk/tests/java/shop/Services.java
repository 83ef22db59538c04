package shop;

import oncegate.Attempt;
import oncegate.spring.JournalStep;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;

/** Ordinary Spring code, which the trials call from their steps. */
@Service
class Services {
  private final Purchases purchases;
  private final JdbcTemplate jdbc;
  private final ApplicationEventPublisher events;

  record Paid(String basket) {}

  Services(Purchases purchases, JdbcTemplate jdbc, ApplicationEventPublisher events) {
    this.purchases = purchases;
    this.jdbc = jdbc;
    this.events = events;
  }

  @Transactional(isolation = Isolation.SERIALIZABLE)
  public String redeem() {
    return isolation();
  }

  @Transactional(isolation = Isolation.SERIALIZABLE, propagation = Propagation.NESTED)
  public String redeemAtSavepoint() {
    return isolation();
  }

  public int reserveWithSql(String basket) {
    return jdbc.update("UPDATE basket SET stock = stock - 1 WHERE id = ?", basket);
  }

  public String isolation() {
    return jdbc.queryForObject("SHOW transaction_isolation", String.class);
  }

  @JournalStep("redeem")
  @Transactional(isolation = Isolation.SERIALIZABLE)
  public String redeemAsStep() {
    return redeem();
  }

  @Transactional(propagation = Propagation.REQUIRES_NEW)
  public long audit(String basket) {
    return purchases.save(new Purchase(basket)).id;
  }

  @Transactional(propagation = Propagation.NOT_SUPPORTED, readOnly = true)
  public long auditWithoutTransaction(String basket) {
    return audit(basket);
  }

  @Transactional(propagation = Propagation.REQUIRES_NEW, readOnly = true)
  public long count() {
    return purchases.count();
  }

  /** JPA finds the duplicate only when it flushes. */
  @Transactional
  public int takeSeatTwice(String basket) {
    for (int round = 0; round < 2; round++) {
      purchases.save(new Purchase(basket)).seat = basket;
    }
    return 2;
  }

  @JournalStep("book")
  public String bookAndCharge(String basket) {
    takeSeatTwice(basket);
    return Attempt.current().payload(basket).call("charge", String.class, key -> key);
  }

  @JournalStep("publish")
  public void publish(String basket) {
    events.publishEvent(new Paid(basket));
  }

  @TransactionalEventListener
  @Transactional(propagation = Propagation.REQUIRES_NEW)
  public void afterCommit(Paid event) {
    audit(event.basket());
  }

  @PreAuthorize("denyAll")
  public String forbidden() {
    return "reached";
  }
}
