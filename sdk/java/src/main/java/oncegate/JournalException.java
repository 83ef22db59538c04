package oncegate;

import java.util.Optional;

/** The journal was misused or could not be reached, so the attempt cannot finish. */
@SuppressWarnings("serial")
public class JournalException extends OncegateException {
  JournalException(String message) {
    super(message);
  }

  JournalException(String message, Throwable cause) {
    super(message + ": " + cause);
    initCause(cause);
  }

  /** Returns the Idempotency-Journal response header for this exception. */
  public String marker() {
    return Attempt.INCOMPLETE;
  }

  /** Continuing could repeat an effect, so an operator must resolve the request. */
  public static final class Blocked extends JournalException {
    private final String step;

    Blocked(String step, String reason) {
      super("the request is blocked" + (step == null ? "" : " on step " + step) + ": " + reason);
      this.step = step;
    }

    /** Returns the step, or nothing if the attempt could not begin. */
    public Optional<String> step() {
      return Optional.ofNullable(step);
    }

    @Override
    public String marker() {
      return Attempt.isStepName(step) ? "blocked; step=\"" + step + "\"" : "blocked";
    }
  }

  /** Another attempt or an operator has taken the journal. */
  public static final class Superseded extends JournalException {
    Superseded() {
      super("another attempt or an operator has taken the journal");
    }
  }
}
