package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.Optional;
import java.util.function.Consumer;

/** Decides which exceptions of a step are final, and converts them to their stored form. */
public record FinalRules(Copier copier) {
  /** Only a FinalException is final, and the copier is null. */
  static final FinalRules NONE = new FinalRules(null);

  private static final int STORED_MAX = 64 << 10;

  /** Records the application's own exceptions, and restores them. */
  public interface Copier {
    /** Returns nothing unless the exception is final. It may warn of what it has left out. */
    Optional<FinalError> save(
        Throwable error, Values values, boolean isRequired, Consumer<String> warn);

    Optional<Throwable> restore(JsonNode data, Values values);

    /** Returns a copy that keeps the listed credentials, for the attempt that threw the error. */
    Optional<Throwable> reveal(Throwable error, Values values);

    /** Returns whether a handler that catches the recorded copy sees what the original had. */
    boolean isFaithful(Throwable original, Throwable copy);

    /** Returns whether a rule selects the exception by a class that has only timeouts. */
    boolean namesTimeout(Throwable error);
  }

  boolean isEmpty() {
    return copier == null;
  }

  boolean isFaithful(Throwable original, Throwable copy) {
    return Platform.exceptions().asFinal(original).isPresent() || copier.isFaithful(original, copy);
  }

  boolean namesTimeout(Throwable error) {
    return !isEmpty() && copier.namesTimeout(error);
  }

  /** Returns the stored form of an exception of the work, if it is final. */
  public Optional<String> describe(
      Throwable thrown, long started, Values values, boolean isRequired, Consumer<String> warn) {
    ErrorPolicy policy = isEmpty() ? ErrorPolicy.NONE : ErrorPolicy.NONE.with(Exception.class,
        error -> copier.save(error, values, isRequired, warn).map(Failures::raise).orElse(null));
    return Platform.exceptions().asFinal(policy.classify(thrown, started)).stream()
        .flatMap(failure -> failure.bodies(values).stream())
        .filter(body -> body.length <= STORED_MAX)
        .map(body -> new String(body, UTF_8).substring(1).strip())
        .findFirst();
  }

  /** Returns a copy of the original exception if that is possible, or else a FinalException. */
  public Optional<Throwable> rebuild(String stored, boolean isReplayed, Values values) {
    byte[] body = (FinalError.RECORD_SEPARATOR + stored).getBytes(UTF_8);
    JsonNode data = Json.parse(stored.getBytes(UTF_8)).path("data");
    return FinalError.parse(body).map(plain -> Optional.ofNullable(copier)
        .flatMap(rules -> rules.restore(data, values))
        .orElseGet(() -> Platform.exceptions().raise(plain, isReplayed)));
  }
}
