package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.reflect.Type;
import java.util.Optional;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** One step of an attempt: it yields its recorded outcome, or else does its work. */
public abstract class Step {
  private static final Pattern NAME = Pattern.compile("[!#-\\[\\]-~]{1,128}");

  final Host host = Platform.host();
  public final Store journal;
  public final Progress progress;
  public final Report report;
  final Ledger ledger;
  public final StepOptions options;
  /** Null if the request has no journal. */
  public final Recorder recorder;
  public final String name;
  final String kind;
  final long started = System.nanoTime();
  private final View attempt;
  private final FinalRules rules;
  private final Type type;
  /** Null unless the step is a call inside a transaction. */
  Nested parent;
  Ledger.Nesting nesting = Ledger.Nesting.NONE;
  String storedKind;
  /** Null unless an earlier attempt has started the step. */
  StoredStep known;
  String startedBy;
  StoredOutcome outcome = StoredOutcome.UNKNOWN;
  /** Set if a decision has started the call again. */
  String renewedKey;
  /** Set if the work's result cannot pass through JSON. */
  Failure unrecordable;
  boolean isRolledBack;
  private boolean isReplayed;

  public Step(View attempt, String name, String kind, Type type) {
    journal = attempt.journal;
    progress = attempt.progress;
    report = progress.report;
    ledger = progress.ledger;
    options = attempt.options;
    rules = options.rules();
    recorder = progress.recorder();
    storedKind = kind;
    this.attempt = attempt;
    this.name = name;
    this.kind = kind;
    this.type = type;
  }

  static boolean isName(String name) {
    return name != null && NAME.matcher(name).matches();
  }

  /** Does the work and records its outcome. Throws the work's exception unless that is final. */
  abstract StoredOutcome execute() throws Exception;

  /** Checks what the step needs even if it is replayed. */
  void prepare() {
    if (Host.countsAsOwn(host.owns()) && Host.countsAsWrite(host.wrote())) {
      refuseOrWarn("unsaved-changes", "an entity was changed outside a step, so every attempt"
          + " would save that change again; load and change it inside a transaction step");
    }
  }

  /** Enters the step as open if the database may have lost its start. Returns whether it has. */
  boolean adoptLostStart(String start) {
    return false;
  }

  /** Returns whether a finished journal may have ended with this step's rollback. */
  boolean mayRepeatRejection() {
    return false;
  }

  final <T> T run() {
    if (this instanceof Call && progress.currentStep() instanceof Nested outer) {
      parent = outer;
      parent.prepareCall(); // Its failure is the transaction's, since the call has not begun.
    }
    progress.enter(this);
    T value = null;
    Throwable refusal = null;
    try {
      findOutcome();
      isReplayed = outcome.isKnown();
      if (!isReplayed) {
        journal.values().resultTypes().flawOf(type).ifPresent(this::refuseResultType);
        outcome = execute();
      }
      ledger.put(name, storedKind, nesting, outcome);
      report.ended(name, outcome);
      if (isReplayed && parent != null && outcome.result() != null) {
        progress.callWrites.checkNoneLost(name);
      }
      crashAt("after");
      if (outcome.result() == null) {
        refusal = rebuild(outcome.error());
      } else {
        value = decode(outcome.result());
      }
    } catch (Throwable error) {
      // Only a rejection says anything about the request as a whole.
      if (!progress.leaveFailed(this, error) || ErrorPolicy.isNothingSent(error, started)) {
        ErrorPolicy.escape(error);
      }
      throw Reflection.rethrow(error);
    }
    progress.leave(this, refusal);
    if (refusal != null) {
      throw Reflection.rethrow(refusal);
    }
    return value;
  }

  /** Returns null if the value has no JSON form. */
  final String encode(Object value) {
    String result = null;
    try {
      result = journal.encode(value);
      if (journal.values().isLossy(value, result, decode(result))) {
        Background.warnOnce(name, "a result of type " + value.getClass().getName()
            + " loses content in JSON; return a record with the fields that you need");
      }
    } catch (IllegalArgumentException | StackOverflowError error) {
      unrecordable = Failures.blocked(name, "unrecordable", "its result cannot be recorded ("
          + error.getMessage() + "); return a record with the fields that you need");
    }
    return result;
  }

  final Throwable rebuild(String error) {
    return FinalRules.rebuild(error, isReplayed).orElseThrow(
        () -> Failures.blocked(name, "unrecordable", "its recorded error cannot be decoded"));
  }

  /** Returns the stored form of the first of the error's forms that is final. */
  final Optional<String> describeFinal(Exception error, Stream<Throwable> forms) {
    if (Temporary.isCancellation(error) || Temporary.isOurs(error)) {
      return Optional.empty();
    }
    return forms.flatMap(form -> rules.describe(form, started, journal.errorValues()).stream())
        .findFirst();
  }

  /** Records a final error, and returns the outcome that counts. */
  final StoredOutcome settle(Exception error, String stored, String statement, String key)
      throws Exception {
    if (recorder == null) {
      return new StoredOutcome(null, stored);
    }
    if (recorder.isFinished()) {
      throw Reflection.rethrow(rebuild(stored));
    }
    try {
      return recorder.storeError(statement, name, key, stored);
    } catch (Failure notStored) {
      if (Schema.lacksColumns(notStored.getCause())) {
        Background.warnOnce(name, Schema.ADVICE);
        throw error;
      }
      isRolledBack = false; // The journal may now have the step.
      throw notStored;
    }
  }

  /** Names the newer columns only if the step needs them, so that older tables still work. */
  final String startStatement(String ownKey) {
    return ownKey == null && rules.isEmpty() ? Statements.START : Statements.START_WITH;
  }

  final <T> T decode(String result) {
    return journal.values().decode(result.getBytes(UTF_8), type);
  }

  /** Returns whether a started step has a provider key in both the journal and the code. */
  final boolean keepsItsKey() {
    return Recorder.KEYED.contains(known.kind()) && Recorder.KEYED.contains(kind)
        && known.providerKey().isPresent();
  }

  /** Returns whether {@code oncegate verify} has asked for this fault. */
  final boolean isInterruptedAt(String point) {
    boolean isAsked = recorder != null && recorder.request().interrupts(name, point);
    if (isAsked) {
      report.interrupted();
    }
    return isAsked;
  }

  /** Leaves the database as if the process had died at this point. */
  final void crashAt(String point) {
    if (isInterruptedAt(point)) {
      throw Failures.of("oncegate verify has interrupted the step " + name);
    }
  }

  final Failure startedLate() {
    return Failures.of("the attempt ended while the step " + name + " was starting");
  }

  private <A> Object runOrCut(Work<A> work, A argument) throws Exception {
    return isInterruptedAt("cut") ? Outage.during(() -> work.run(argument)) : work.run(argument);
  }

  final <A> Object invoke(Work<A> work, A argument) throws Exception {
    if (isInterruptedAt("error")) {
      throw new RuntimeException("oncegate verify has injected this error");
    }
    Runnable unbind = Ambient.bind(AttemptSlot.holding(attempt.with(StepOptions.NONE)));
    try {
      if (parent != null && parent.watch != null) {
        return parent.watch.duringCall(() -> runOrCut(work, argument));
      }
      return runOrCut(work, argument);
    } finally {
      unbind.run();
    }
  }

  /** Returns whether the handler has opted into the refusal of doubtful steps. */
  public final boolean isStrict() {
    return progress.isRequired() || options.hasCalls() || parent != null
        || journal.adapter() != null && journal.adapter().isStrict();
  }

  public final void refuseOrWarn(String code, String problem) {
    if (isStrict()) {
      throw Failures.of("step " + name + ": " + problem);
    }
    warn(code, problem);
  }

  public final void warn(String code, String problem) {
    report.warned(code);
    Background.warnOnce(name, problem);
  }

  /** Holds a new step back until it cannot be a recorded one under another name. */
  final void checkMayStart() {
    progress.awaitRecordedSteps(this);
    if (recorder.isFinished() && !mayRepeatRejection()) {
      throw Failures.blocked(name, "new", "the journal finished without it");
    }
  }

  final void refresh() {
    StoredJournal stored = journal.pool().use(recorder::reload);
    read(stored);
    if (known == null) {
      ledger.remove(name);
      report.pending(name, kind);
    } else {
      report.loaded(stored, known);
    }
  }

  private void read(StoredJournal stored) {
    known = stored.steps().get(name);
    startedBy = stored.starts().get(name);
    outcome = stored.outcome(name);
  }

  private void refuseResultType(ResultTypes.Flaw flaw) {
    if (flaw.isEntity() && !isStrict()) {
      warn("orm-result", flaw.message());
    } else if (ledger.mayHaveEffects()) {
      throw Failures.blocked(name, "unrecordable", flaw.message());
    } else {
      throw Failures.of("step " + name + ": " + flaw.message());
    }
  }

  /** Finds the recorded outcome, which stays unknown if the work may run. */
  private void findOutcome() {
    Optional<Ledger.Entry> entry = ledger.find(name);
    if (entry.isEmpty()) {
      report.pending(name, kind);
    }
    if (parent == null) {
      checkOutsideTransaction();
    }
    crashAt("before");
    prepare();

    if (entry.isPresent() && entry.get().isOpen()) {
      refresh(); // Its attempt may have recorded or withdrawn it meanwhile.
    } else if (entry.isPresent()) {
      outcome = entry.get().outcome();
      storedKind = entry.get().kind();
    }
    if (ledger.find(name).filter(recorded -> !recorded.nesting().equals(nesting)).isPresent()) {
      throw Failures.blocked(name, "changed", "it began with another payload, or in another step;"
          + " an ID from a sequence changes after a rollback, so send providers none");
    }
    if (recorder != null) {
      checkMayRun();
    }
  }

  /** A transaction around a step could roll back writes that the journal has recorded as done. */
  private void checkOutsideTransaction() {
    Adapter adapter = journal.adapter();
    boolean isEnclosed = adapter == null
        ? journal.hasDatabase() && !Host.countsAsOwn(host.owns())
        : adapter.isInTransaction();
    if (isEnclosed) {
      throw Failures.of("step " + name + ": " + host.foreignTransactionAdvice());
    }
  }

  private void checkMayRun() {
    var decision = recorder.request().decision().filter(given -> given.step().equals(name));
    String start = decision.map(Decision::start).orElse(recorder.attempt());
    if (known == null && !outcome.isKnown() && adoptLostStart(start)) {
      refresh();
    }
    if (decision.isPresent() && decision.get().applyTo(this) || outcome.isKnown()) {
      return;
    }
    if (known == null) {
      checkMayStart();
    } else if (!keepsItsKey()) {
      throw Failures.blocked(
          name, "unrepeatable", "it may have taken effect, and cannot be repeated");
    } else if (known.age().toMillis() >= recorder.request().provider() / 10 * 9) {
      throw Failures.blocked(name, "expired", "the provider may have forgotten its key");
    }
  }
}
