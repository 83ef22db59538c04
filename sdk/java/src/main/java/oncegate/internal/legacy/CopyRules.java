package oncegate.internal.legacy;

import com.fasterxml.jackson.databind.JsonNode;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;
import oncegate.internal.core.Background;
import oncegate.internal.core.FinalError;
import oncegate.internal.core.FinalRules;
import oncegate.internal.core.Reflection;
import oncegate.internal.core.Values;
import oncegate.internal.hosts.Timeouts;

/** The rules of finalOn, whose exceptions are recorded as copies. */
public final class CopyRules implements FinalRules.Copier {
  private final List<Rule<?>> rules;

  private record Rule<X extends Exception>(Class<X> type, Predicate<? super X> isFinal) {
    boolean selects(Throwable error) {
      try {
        return type.isInstance(error) && isFinal.test(type.cast(error));
      } catch (RuntimeException broken) {
        Background.LOG.log(Level.ERROR, "a predicate of finalOn has thrown", broken);
        return false;
      }
    }

    /** A stored name counts only if it is the rule's class or a subclass. */
    Stream<Class<?>> resolve(String name) {
      return Stream.of(type, isFinal.getClass(), CopyRules.class)
          .<Class<?>>map(it -> Reflection.find(name, it.getClassLoader()))
          .filter(it -> it != null && type.isAssignableFrom(it));
    }
  }

  private CopyRules(List<Rule<?>> rules) {
    this.rules = rules;
  }

  /** Returns the earlier rules, and one more. */
  public static <X extends Exception> FinalRules add(
      FinalRules earlier, Class<X> type, Predicate<? super X> isFinal) {
    List<Rule<?>> all = new ArrayList<>();
    if (earlier.copier() instanceof CopyRules copying) {
      all.addAll(copying.rules);
    }
    all.add(new Rule<>(type, isFinal));
    return new FinalRules(new CopyRules(all));
  }

  @Override
  public Optional<FinalError> save(
      Throwable error, Values values, boolean isRequired, Consumer<String> warn) {
    if (!selects(error)) {
      return Optional.empty();
    }
    Redaction redaction = new Redaction(isRequired);
    FinalError copy = ExceptionCopy.save(error, values, redaction);
    redaction.warning(error).ifPresent(warn);
    return Optional.of(copy);
  }

  @Override
  public Optional<Throwable> restore(JsonNode data, Values values) {
    String name = data.path(ExceptionCopy.CLASS).asText();
    return rules.stream()
        .flatMap(rule -> rule.resolve(name))
        .findFirst()
        .flatMap(type -> ExceptionCopy.restore(type, data, values));
  }

  @Override
  public Optional<Throwable> reveal(Throwable error, Values values) {
    FinalError copy = ExceptionCopy.save(error, values, Redaction.keepingListed());
    return restore((JsonNode) copy.data(), values);
  }

  @Override
  public boolean isFaithful(Throwable original, Throwable copy) {
    return copy.getClass() == original.getClass()
        && selects(copy) && !ExceptionCopy.lacksData(original, copy);
  }

  @Override
  public boolean namesTimeout(Throwable error) {
    return rules.stream().anyMatch(rule -> Timeouts.isClassOf(rule.type()) && rule.selects(error));
  }

  private boolean selects(Throwable error) {
    return rules.stream().anyMatch(rule -> rule.selects(error));
  }
}
