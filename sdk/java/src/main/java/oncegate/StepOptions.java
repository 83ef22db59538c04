package oncegate;

import java.util.function.Supplier;

/** What a view of an attempt declares for its steps. The payload and isolation may be null. */
record StepOptions(FinalRules rules, boolean hasCalls, Supplier<?> payload, Isolation isolation) {
  static final StepOptions NONE = new StepOptions(FinalRules.NONE, false, null, null);

  StepOptions withRule(FinalRules.Rule<?> rule) {
    return new StepOptions(rules.with(rule), hasCalls, payload, isolation);
  }

  StepOptions withCalls() {
    return new StepOptions(rules, true, payload, isolation);
  }

  StepOptions withPayload(Object value) {
    return new StepOptions(rules, hasCalls, () -> value, isolation);
  }

  StepOptions withIsolation(Isolation level) {
    return new StepOptions(rules, hasCalls, payload, level);
  }
}
