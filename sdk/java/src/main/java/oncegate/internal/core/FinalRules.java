package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Optional;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** Decides which exceptions of a step are final, and converts them to their stored form. */
public record FinalRules(List<Rule<?>> rules) {
  /** Only a FinalException is final. */
  static final FinalRules NONE = new FinalRules(List.of());

  private static final int STORED_MAX = 64 << 10;

  /** A rule of finalOn. */
  public record Rule<X extends Exception>(Class<X> type, Predicate<? super X> isFinal) {
    boolean selects(Throwable error) {
      try {
        return type.isInstance(error) && isFinal.test(type.cast(error));
      } catch (RuntimeException broken) {
        Background.LOG.log(Level.ERROR, "a predicate of finalOn has thrown", broken);
        return false;
      }
    }
  }

  public FinalRules with(Rule<?> rule) {
    return new FinalRules(Stream.concat(rules.stream(), Stream.of(rule)).toList());
  }

  boolean isEmpty() {
    return rules.isEmpty();
  }

  /** Returns whether a rule selects the exception by a class that has only timeouts. */
  boolean namesTimeout(Throwable error) {
    return rules.stream()
        .anyMatch(rule -> Platform.host().isTimeout(rule.type()) && rule.selects(error));
  }

  /** Returns the stored form of an exception of the work, if it is final. */
  Optional<String> describe(Throwable thrown, long started, Values values) {
    ErrorPolicy policy = ErrorPolicy.NONE.with(Exception.class, this::raiseIfSelected);
    return Platform.exceptions().asFinal(policy.classify(thrown, started)).stream()
        .flatMap(failure -> failure.bodies(values).stream())
        .filter(body -> body.length <= STORED_MAX)
        .map(body -> new String(body, UTF_8).substring(1).strip())
        .findFirst();
  }

  /** Returns the FinalException of a stored form. */
  static Optional<RuntimeException> rebuild(String stored, boolean isReplayed) {
    byte[] body = (FinalError.RECORD_SEPARATOR + stored).getBytes(UTF_8);
    return FinalError.parse(body).map(content -> Platform.exceptions().raise(content, isReplayed));
  }

  private RuntimeException raiseIfSelected(Throwable error) {
    boolean isSelected = rules.stream().anyMatch(rule -> rule.selects(error));
    return isSelected ? Failures.raise(FinalError.naming(error)) : null;
  }
}
