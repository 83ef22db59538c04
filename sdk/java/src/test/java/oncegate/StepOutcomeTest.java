package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.stripe.model.StripeObject;
import java.io.IOException;
import java.math.BigInteger;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import java.util.logging.Logger;
import oncegate.JournalException.Blocked;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** How results and final errors pass through their stored form. */
class StepOutcomeTest {
  private static final String JSON = "{\"decline_code\":\"lost_card\"}";
  private static final Logger LOGGER = Logger.getLogger("oncegate");

  private final Journal journal = JournalTest.unreachable();
  private final Attempt attempt = journal.beginHeader(null);
  private final List<String> log = new ArrayList<>();

  @SuppressWarnings("serial")
  static class ProviderException extends Exception {
    final String code;
    final Comparable<?> status = TimeUnit.DAYS;
    final transient StripeObject details = new StripeObject(JSON);
    final Map<String, String> context = Map.of("Authorization", "sk_1", "order", "7");
    final String body = "x".repeat(100_000);
    String apiKey = "sk_1";

    ProviderException(String code, String message) {
      super(message);
      this.code = code;
    }

    @Override
    public String getMessage() {
      return super.getMessage() + "; code: " + code;
    }
  }

  @SuppressWarnings("serial")
  static final class CardException extends ProviderException {
    CardException(String code) {
      super(code, "declined");
    }
  }

  static final class Receipt {
    public int id;
    private int cents;
  }

  @BeforeEach
  void captureLog() {
    LOGGER.setFilter(entry -> !log.add(entry.getMessage()));
  }

  @AfterEach
  void releaseLog() {
    LOGGER.setFilter(null);
  }

  @Test
  void aFinalErrorKeepsItsClassAndFieldsButNoCredentials() {
    Attempt view = attempt.finalOn(ProviderException.class, it -> !it.code.equals("704"));
    var copy = assertThrows(CardException.class, () -> charge(view, new CardException("expired")));
    assertEquals("declined; code: expired", copy.getMessage());
    assertEquals(List.of(TimeUnit.DAYS, JSON, Map.of("order", "7")),
        List.of(copy.status, copy.details.toJson(), copy.context));
    assertNull(copy.apiKey);
    assertEquals("own", attempt.call("refund", "own", String.class, key -> key));
    attempt.finish(402);
    assertEquals(List.of(), log);
  }

  @Test
  void aStoredClassNeedsARuleThatCoversIt() {
    String stored = attempt.finalOn(Exception.class).rules
        .describe(new CardException("expired"), 0, journal.values()).orElseThrow();
    assertFalse(stored.contains("sk_1"));
    var other = attempt.finalOn(IOException.class).rules.rebuild(stored, true, journal.values());
    assertEquals("CardException", ((FinalException) other.orElseThrow()).type());
  }

  @Test
  void anErrorThatIsNotFinalLogsWhyTheRequestWouldBeStuck() {
    for (Exception error : List.of(new CardException("704"), new IOException(),
        new NothingSentException("refused"), new InterruptedException("stopped"))) {
      Attempt view = journal.beginHeader(null)
          .finalOn(Exception.class, it -> !it.getMessage().endsWith("704"));
      assertEquals(error, assertThrows(Exception.class, () -> charge(view, error)));
      log.clear();
      view.finish(402);
      assertTrue(log.get(0).matches(".*step charge.*finalOn"), log.get(0));
    }
  }

  @Test
  void aWorkerEndsWithTheFinalErrorOfAStep() {
    var jobs = OncegateClient.inMemory().operation("jobs", String.class);
    assertThrows(FinalException.class, () -> jobs.finalOn(CardException.class).run("k", 1,
        it -> charge(journal.begin(it).finalOn(CardException.class), new CardException("lost"))));
    assertTrue(assertThrows(FinalException.class, () -> jobs.run("k", 1, it -> "")).replayed());
  }

  @Test
  void aLossyResultWarnsAndAnUnrecordableOneBlocks() {
    BigInteger large = BigInteger.TEN.pow(40);
    assertEquals(large, attempt.callOnce("large", Object.class, () -> large));
    StripeObject intent = new StripeObject(JSON);
    assertEquals(JSON, attempt.callOnce("intent", StripeObject.class, () -> intent).toJson());
    assertEquals(List.of(), log);
    Receipt receipt = new Receipt();
    receipt.cents = 500;
    assertEquals(0, attempt.callOnce("lossy", Receipt.class, () -> receipt).cents);
    assertTrue(log.get(0).startsWith("step lossy"));
    var block = assertThrows(Blocked.class, () -> attempt.callOnce("x", Object.class, Object::new));
    assertEquals(Optional.of("x"), block.step());
  }

  private static String charge(Attempt attempt, Exception error) throws Exception {
    return attempt.call("charge", String.class, key -> {
      throw error;
    });
  }
}
