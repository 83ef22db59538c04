package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.stripe.model.PaymentIntent;
import com.stripe.model.StripeError;
import com.stripe.net.ApiResource;
import io.grpc.Status;
import java.io.IOException;
import java.math.BigInteger;
import java.net.SocketTimeoutException;
import java.net.http.HttpTimeoutException;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;
import java.util.logging.Logger;
import oncegate.JournalException.Blocked;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** How results and final errors pass through their stored form. */
class StepOutcomeTest {
  private static final String JSON = """
      {"decline_code": "lost_card", "payment_intent": {"client_secret": "pi_1_secret"}}""";
  private static final StripeError DETAILS = ApiResource.GSON.fromJson(JSON, StripeError.class);
  private static final Logger LOGGER = Logger.getLogger("oncegate");

  private final Journal journal = JournalTest.unreachable();
  private final Attempt attempt = journal.beginHeader(null);
  private final List<String> log = new ArrayList<>();

  @SuppressWarnings("serial")
  static class ProviderException extends Exception {
    final String code;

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

  @SuppressWarnings("serial")
  static final class HoldTimedOut extends Exception {}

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
  void aRuleKeepsOnlyTheNameOfAnExceptionsClass() {
    Attempt view = attempt.finalOn(ProviderException.class, it -> !it.code.equals("704"));
    var stored = assertThrows(FinalException.class, () -> charge(view, new CardException("4242")));
    assertOnlyNames("CardException", stored);
    assertEquals("own", attempt.call("refund", "own", String.class, key -> key));
    attempt.finish(402);
    assertEquals(List.of(), log);

    var jobs = OncegateClient.inMemory().operation("jobs", int.class).finalOn(Exception.class);
    for (int run = 0; run < 2; run++) {
      assertOnlyNames("CardException", assertThrows(FinalException.class,
          () -> jobs.run("k", 1, grant -> {
            throw new CardException("4242");
          })));
    }
  }

  @Test
  void onlyARuleThatNamesATimeoutMakesItFinal() {
    Exception timeout = new SocketTimeoutException();
    assertTrue(isFinal(attempt.finalOn(SocketTimeoutException.class), timeout));

    Attempt broad = journal.beginHeader(null).finalOn(IOException.class);
    assertFalse(isFinal(broad, timeout));
    Attempt both =
        journal.beginHeader(null).finalOn(SocketTimeoutException.class).finalOn(IOException.class);
    assertFalse(isFinal(both, new IOException(timeout)));

    Exception refusal = Status.FAILED_PRECONDITION.asRuntimeException();
    assertTrue(isFinal(journal.beginHeader(null).finalOn(Exception.class), refusal));
  }

  @Test
  void aTemporaryFailureIsNeverFinal() {
    for (Exception cause : List.of(new SocketTimeoutException(), new HttpTimeoutException(""),
        Status.DEADLINE_EXCEEDED.asRuntimeException(), Status.CANCELLED.asException(),
        new HoldTimedOut(), new CancellationException(), new OncegateException.InProgress(""))) {
      Exception explicit = new FinalException("Declined", "", null).causedBy(cause);
      for (Exception error : List.of(cause, new IOException(cause), explicit)) {
        Attempt view = journal.beginHeader(null).finalOn(Exception.class);
        assertEquals(error, assertThrows(Exception.class, () -> charge(view, error)));
        assertThrows(JournalException.class, view::startOver);
      }
    }
  }

  @Test
  void theFinalErrorOfAnotherStepLeavesACallOpen() {
    var soldOut = assertThrows(FinalException.class, () -> attempt.call("hold", int.class, key -> {
      throw new FinalException("SoldOut", "", null);
    }));
    attempt.startOver();
    Exception joined = new CompletionException(soldOut);
    assertEquals(joined, assertThrows(Exception.class, () -> charge(attempt, joined)));
    assertThrows(JournalException.class, attempt::startOver);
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
    assertThrows(FinalException.class, () -> jobs.finalOn(IOException.class).run("k", 1,
        it -> charge(journal.begin().finalOn(IOException.class), new IOException("lost"))));
    assertTrue(assertThrows(FinalException.class, () -> jobs.run("k", 1, it -> "")).replayed());
  }

  @Test
  void aLossyResultWarnsAndAnUnrecordableOneBlocks() {
    BigInteger large = BigInteger.TEN.pow(40);
    assertEquals(large, attempt.callOnce("large", Object.class, () -> large));
    PaymentIntent intent = DETAILS.getPaymentIntent();
    assertEquals(intent, attempt.callOnce("intent", PaymentIntent.class, () -> intent));
    assertEquals(List.of(), log);
    Receipt receipt = new Receipt();
    receipt.cents = 500;
    assertEquals(0, attempt.callOnce("lossy", Receipt.class, () -> receipt).cents);
    assertTrue(log.get(0).startsWith("step lossy"));
    var block = assertThrows(Blocked.class, () -> attempt.callOnce("x", Object.class, Object::new));
    assertEquals(Optional.of("x"), block.step());
  }

  private static void assertOnlyNames(String type, FinalException stored) {
    assertEquals(type, stored.type());
    assertFalse(stored.getMessage().contains("4242"));
    assertNull(stored.data());
    assertNull(stored.getCause());
  }

  private static boolean isFinal(Attempt attempt, Exception error) {
    return assertThrows(Exception.class, () -> charge(attempt, error)) instanceof FinalException;
  }

  private static String charge(Attempt attempt, Exception error) throws Exception {
    return attempt.call("charge", String.class, key -> {
      throw error;
    });
  }
}
