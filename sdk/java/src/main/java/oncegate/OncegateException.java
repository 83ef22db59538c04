package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.MissingNode;
import java.time.Duration;
import oncegate.internal.core.Failure;
import oncegate.internal.core.FailureKind;

/** The base class of client errors. It is thrown itself for invalid requests and credentials. */
@SuppressWarnings("serial")
public class OncegateException extends Failure {
  private transient JsonNode problem = MissingNode.getInstance();
  private transient Object result;
  private Duration retryAfter = Duration.ZERO;

  OncegateException(String message) {
    this(FailureKind.SETTLED, message);
  }

  OncegateException(FailureKind kind, String message) {
    super(kind, message);
  }

  /** Returns the server's error code, or an empty string. */
  public String code() {
    return problem().path("code").asText();
  }

  /** Returns the server's error document, or a missing node. */
  public JsonNode problem() {
    return problem == null ? MissingNode.getInstance() : problem;
  }

  /** Returns how long the server asked to wait, or zero. */
  public Duration retryAfter() {
    return retryAfter;
  }

  /** Returns what the work returned, if it ran in this call and its result was not stored. */
  public Object result() {
    return result;
  }

  OncegateException withResult(Object value) {
    result = value;
    return this;
  }

  OncegateException causedBy(Throwable cause) {
    if (cause instanceof OncegateException other) {
      problem = other.problem;
      retryAfter = other.retryAfter;
    }
    initCause(cause);
    return this;
  }

  static OncegateException of(Reply reply) {
    JsonNode problem = reply.body();
    String code = problem.path("code").asText();
    String message = code + ": " + problem.path("detail").asText();
    boolean isRetryable = problem.path("retryable").asBoolean();
    OncegateException error = switch (code) {
      case "key-in-progress" -> new InProgress(message);
      case "key-reused", "operation-mismatch" -> new KeyReused(message);
      case "outcome-indeterminate" -> new Indeterminate(message);
      case "response-not-replayable", "replay-redirect" -> new NotReplayable(message);
      case "stale-fence" -> new LeaseLost(message);
      default -> isRetryable ? new Unavailable(message) : new OncegateException(message);
    };
    error.problem = problem;
    error.retryAfter = Duration.ofSeconds(reply.retryAfter());
    return error;
  }

  /** Another worker holds the key. Retry after {@link #retryAfter}. */
  public static final class InProgress extends OncegateException {
    InProgress(String message) {
      super(FailureKind.UNSETTLED, message);
    }
  }

  /** The key was not claimed in time, or the client is closed. The work was not called. */
  public static final class Unavailable extends OncegateException {
    Unavailable(String message) {
      super(FailureKind.UNSETTLED, message);
    }
  }

  /** The key was already used with another payload or operation. */
  public static final class KeyReused extends OncegateException {
    KeyReused(String message) {
      super(message);
    }
  }

  /** An earlier attempt may have run. The key is blocked until it is resolved. */
  public static final class Indeterminate extends OncegateException {
    Indeterminate(String message) {
      super(FailureKind.UNSETTLED, message);
    }
  }

  /** The work ran, but its result is too large or cannot be decoded. */
  public static final class NotReplayable extends OncegateException {
    NotReplayable(String message) {
      super(message);
    }
  }

  /** JSON cannot hold the work's {@link #result}, so its outcome is unknown. */
  public static final class Serialization extends OncegateException {
    Serialization(String message) {
      super(FailureKind.UNSETTLED, message);
    }
  }

  /** The grant has ended. Another attempt or an operator may have taken the key. */
  public static final class LeaseLost extends OncegateException {
    LeaseLost(String message) {
      super(FailureKind.UNSETTLED, message);
    }
  }

  /** The work ran, but the cluster did not confirm that its {@link #result} is stored. */
  public static final class NotRecorded extends OncegateException {
    NotRecorded(String message) {
      super(FailureKind.UNSETTLED, message);
    }
  }
}
