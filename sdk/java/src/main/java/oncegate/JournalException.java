package oncegate;

import java.util.Optional;

/** The journal was misused or could not be reached, so the attempt cannot finish. */
@SuppressWarnings("serial")
public class JournalException extends OncegateException {
  /** Set if the exception has kept an attempt from beginning. */
  String markerWithReport;

  JournalException(String message) {
    super(message);
  }

  JournalException(String message, Throwable cause) {
    super(message + ": " + cause);
    initCause(cause);
  }

  /** Returns the Idempotency-Journal response header for this exception. */
  public String marker() {
    return markerWithReport == null ? verdict() : markerWithReport;
  }

  String verdict() {
    return Attempt.INCOMPLETE;
  }

  /** Continuing could repeat an effect, so an operator must resolve the request. */
  public static final class Blocked extends JournalException {
    /** Stands for the reason in reports. */
    final String word;
    private final String step;

    Blocked(String step, String word, String reason) {
      super("the request is blocked" + (step == null ? "" : " on step " + step) + ": " + reason);
      this.step = step;
      this.word = word;
    }

    /** Returns the step, or nothing if the attempt could not begin. */
    public Optional<String> step() {
      return Optional.ofNullable(step);
    }

    @Override
    String verdict() {
      return Attempt.isStepName(step) ? "blocked; step=\"" + step + "\"" : "blocked";
    }
  }

  /** The request is pinned to another database. This is how a gateway learns of a new one. */
  static final class WrongDatabase extends JournalException {
    private final String actual;

    WrongDatabase(String actual) {
      super("the request is not pinned to this database, " + actual + ", so no step has run");
      this.actual = actual;
    }

    @Override
    String verdict() {
      return Attempt.WRONG_DATABASE + "; database=\"" + actual + "\"";
    }
  }

  /** Another attempt or an operator has taken the journal. */
  public static final class Superseded extends JournalException {
    Superseded() {
      super("another attempt or an operator has taken the journal");
    }
  }
}
