package oncegate.internal.core;

import java.lang.reflect.Type;
import java.util.Map;
import java.util.UUID;
import java.util.function.Supplier;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import oncegate.internal.core.Host.Answer;

/** A step that commits its intent, calls a provider, and records the outcome. */
final class Call extends Step {
  private static final Pattern KEY = Pattern.compile("[ -~]{1,255}");

  private final String ownKey;
  private final Work<String> work;
  private boolean hasSentStart;
  private boolean hasWritten;

  Call(
      View attempt, String name, String kind, Type type, String key, Work<String> work) {
    super(attempt, name, kind, type);
    ownKey = key;
    this.work = work;
  }

  @Override
  void prepare() {
    if (parent == null) {
      if (isStrict()) {
        super.prepare(); // A later transaction would refuse the session, but only after the call.
      }
      return;
    }
    if (options.payload() == null) {
      throw Failures.of("the call " + name + " is inside a transaction, so it must state"
          + " what it sends: attempt.payload(value).call(...)");
    }
    nesting = new Ledger.Nesting(parent.name, journal.values().digest(options.payload().get()));
  }

  @Override
  boolean adoptLostStart(String start) {
    if (!recorder.mayHaveLost(name, kind)) {
      return false;
    }
    checkMayStart();
    checkOwnKey();
    String statement = ownKey == null ? Variants.ADOPT_UNKEYED : Statements.ADOPT;
    journal.pool().use(session -> insert(session, statement, start));
    ledger.put(name, kind, nesting, StoredOutcome.UNKNOWN);
    return true;
  }

  @Override
  StoredOutcome execute() throws Exception {
    String key = kind.equals(Recorder.CALL_ONCE) ? null : chooseKey();
    ledger.put(name, kind, nesting, StoredOutcome.UNKNOWN);
    if (recorder != null) {
      if (known == null) {
        commitIntent();
      } else if (renewedKey == null && !recorder.attempt().equals(startedBy)) {
        recorder.restart(name);
      }
      if (!report.starting(name, recorder.attempt(), key)) {
        withdraw();
        throw startedLate();
      }
    }

    boolean isCounted = parent != null && recorder != null;
    Supplier<Answer> wrote = isCounted ? parent.counters.watch() : () -> Answer.NO;
    Object value;
    try {
      value = parent == null ? invoke(work, key) : invokeInParent(key);
    } catch (Exception error) {
      return judge(error, key);
    }
    if (Host.countsAsWrite(wrote.get())) {
      hasWritten = true;
      warnOfWrites();
    }
    crashAt("inside");
    host.statusOf(value).ifPresent(this::checkIsResult);

    String result = encode(value);
    if (result != null && recorder != null) {
      if (hasWritten) {
        progress.callWrites.record(this);
      }
      result = recorder.storeResult(name, result);
    }
    if (unrecordable != null) {
      report.ended(name, new StoredOutcome(result, null));
      throw unrecordable;
    }
    return new StoredOutcome(result, null);
  }

  /** Learns of a statement that the work prepares on its transaction's connection. */
  void notePrepared(String statement) {
    hasWritten |= CallWrites.isWrite(statement);
  }

  private Object invokeInParent(String key) throws Exception {
    // An ORM may take some converted fields for changed even just after a flush.
    boolean wasClean = !Host.countsAsWrite(host.wrote());
    try {
      return invoke(work, key);
    } finally {
      boolean isDirty = Host.countsAsWrite(askAfterWork());
      hasWritten |= wasClean && isDirty;
      if (hasWritten || isDirty) {
        warnOfWrites();
      }
    }
  }

  private void warnOfWrites() {
    warn("unsaved-changes", "the call's work writes in the step's transaction, which a recorded"
        + " call does not do again after a rollback; write after the call, from its result");
  }

  /** A session that the work has broken must not cost the call its outcome. */
  private Answer askAfterWork() {
    try {
      return host.wrote();
    } catch (RuntimeException broken) {
      return Answer.UNKNOWN;
    }
  }

  private StoredOutcome judge(Exception error, String key) throws Exception {
    if (ErrorPolicy.isNothingSent(error, started)) {
      withdraw();
    }
    // Work that waits for another step can fail with that step's error, after its own effect.
    if (progress.isErrorOfStep(error)) {
      throw error;
    }
    if (hasTimedOut(error)) {
      noteTimeoutName(error);
      throw error;
    }
    String stored = describeFinal(error, Stream.of(error)).orElseThrow(() -> error);
    return settle(error, stored, Statements.FAIL, key);
  }

  /** Reports an exception that would be final but for a name. No resend gets past it. */
  private void noteTimeoutName(Exception error) {
    boolean isOpenAnyway = host.timedOut(error) == Answer.YES
        || Temporary.isCancellation(error) || Temporary.isOurs(error);
    if (isOpenAnyway || options.rules().describe(error, started, journal.errorValues()).isEmpty()) {
      return;
    }

    // The host's answer covers an exception's causes, so the innermost one has the name.
    String type = ErrorPolicy.causes(error).stream()
        .filter(cause -> host.timedOut(cause) == Answer.UNKNOWN)
        .reduce(error, (outer, inner) -> inner).getClass().getSimpleName();
    report.timedOutByName(name);
    warn("timeout-name", "it stays open, because " + type + " is named like a timeout; if that"
        + " proves that the call had no effect, throw it unwrapped, and write finalOn("
        + type + ".class)");
  }

  private boolean hasTimedOut(Exception error) {
    boolean isNamed = options.rules().namesTimeout(ErrorPolicy.unwrap(error));
    return Host.countsAsTimeout(host.timedOut(error), isNamed, progress.isRequired());
  }

  private void checkIsResult(Temporary.Status response) {
    if (response.isOurs() || response.isTemporary() && progress.isRequired()) {
      throw Failures.of("the call " + name + " has returned a temporary failure with the"
          + " status " + response.code() + ", so its outcome is unknown");
    }
    if (response.isTemporary()) {
      warn("temporary-result", "a temporary failure is recorded as the call's result, so no"
          + " attempt tries again; throw after a 5xx, 408 or 429");
    }
  }

  private void checkOwnKey() {
    if (kind.equals(Recorder.KEYED_CALL) && (ownKey == null || !KEY.matcher(ownKey).matches())) {
      throw Failures.of(
          "the provider key of step " + name + " must have 1 to 255 printable ASCII characters");
    }
  }

  private Void insert(Session session, String statement, String start) {
    Map<String, Object> values = recorder.step(name, Map.of("kind", kind, "start", start));
    values.put("provider_key", ownKey);
    values.put("parent", nesting.parent());
    values.put("payload", nesting.payload());
    Recorder.asHolder(
        session.changes(parent == null ? statement : Variants.nested(statement), values));
    return null;
  }

  private String chooseKey() {
    if (known != null) {
      return renewedKey == null ? known.providerKey().orElseThrow() : renewedKey;
    }
    if (kind.equals(Recorder.KEYED_CALL)) {
      checkOwnKey();
      return ownKey;
    }
    UnaryOperator<String> fallback = progress.fallbackKeys();
    if (recorder == null) {
      return fallback == null ? UUID.randomUUID().toString() : fallback.apply(name);
    }
    if (fallback != null) {
      Background.warnOnce(name, "the journal overrides fallbackKeys; to send your own key, use"
          + " call(name, key, type, work)");
    }
    return recorder.providerKey(name);
  }

  private void commitIntent() {
    try {
      journal.pool().use(session -> {
        hasSentStart = true;
        return insert(session, startStatement(ownKey), recorder.attempt());
      });
    } catch (Failure error) {
      if (hasSentStart && error.getCause() != null) {
        withdraw();
      }
      throw error;
    }
  }

  /** Removes the intent of a keyless call that was not made. */
  private void withdraw() {
    if (recorder != null && kind.equals(Recorder.CALL_ONCE)) {
      recorder.withdraw(name);
      ledger.remove(name);
      report.pending(name, kind);
    }
  }
}
