import java.util.List;
import oncegate.Attempt;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.core.JdbcTemplate;

/** The README's handler. */
record Tickets(JdbcTemplate jdbc, Provider provider) {
  record Order(int seat) {}

  @SuppressWarnings("serial")
  static final class CardException extends Exception {}

  record Provider(List<String> calls) {
    String charge(Order order, String key) throws CardException {
      calls.add("charge");
      return key;
    }

    String refund(String chargeId, String key) {
      calls.add("refund");
      return key;
    }
  }

  int checkout(Attempt attempt, Order order) throws CardException {
    String chargeId = attempt.finalOn(CardException.class)
        .call("charge", String.class, key -> provider.charge(order, key));
    try {
      attempt.finalOn(DuplicateKeyException.class).transaction("save", int.class, connection ->
          jdbc.update("INSERT INTO tickets VALUES (?, ?)", order.seat(), chargeId));
      return 201;
    } catch (DuplicateKeyException seatTaken) {
      attempt.call("refund", String.class, key -> provider.refund(chargeId, key));
      attempt.startOver();
      return 409;
    }
  }
}
