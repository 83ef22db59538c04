package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.reflect.Type;
import oncegate.Journal.Step;
import oncegate.JournalException.Blocked;

/** One step of an attempt: it yields its recorded outcome, or else does its work. */
abstract class RunningStep {
  final Journal journal;
  final Progress progress;
  final Report report;
  final FinalRules rules;
  /** Null if the request has no journal. */
  final Recorder recorder;
  final String name;
  final String kind;
  final long started = System.nanoTime();
  private final Type type;
  /** Null unless an earlier attempt has started the step. */
  Step known;
  String startedBy;
  StoredOutcome outcome = StoredOutcome.UNKNOWN;
  /** Set if a decision has started the call again. */
  String renewedKey;
  boolean awaitsOuterCommit;
  /** Set if the work's result cannot pass through JSON. */
  Blocked unrecordable;
  boolean isRolledBack;
  private boolean isReplayed;

  RunningStep(Attempt attempt, String name, String kind, Type type) {
    journal = attempt.journal;
    progress = attempt.progress;
    report = progress.report;
    rules = attempt.rules;
    recorder = progress.recorder();
    this.name = name;
    this.kind = kind;
    this.type = type;
  }

  /** Does the work and records its outcome. Throws the work's exception unless that is final. */
  abstract StoredOutcome execute() throws Exception;

  final <T> T run() {
    progress.enter(name);
    T value = null;
    Throwable refusal = null;
    try {
      if (recorder == null || !recorder.journal().steps().containsKey(name)) {
        report.pending(name, kind);
      }
      journal.checkOutsideTransaction(name);
      if (recorder != null) {
        visit();
      }
      isReplayed = outcome.isKnown();
      outcome = isReplayed ? outcome : execute();
      report.ended(name, awaitsOuterCommit ? new StoredOutcome(null, outcome.error()) : outcome);
      crashAt("after");
      if (outcome.result() == null) {
        refusal = rebuild(outcome.error());
      } else {
        value = decode(outcome.result());
      }
    } catch (Throwable error) {
      // Only a rejection says anything about the request as a whole.
      if (!progress.leaveFailed(error, isRolledBack) || ErrorPolicy.isNothingSent(error, started)) {
        ErrorPolicy.escape(error);
      }
      throw Reflection.rethrow(error);
    }
    progress.leave(known == null ? kind : known.kind(), outcome);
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
    } catch (IllegalArgumentException | OncegateException | StackOverflowError error) {
      unrecordable = new Blocked(name, "unrecordable", "its result cannot be recorded ("
          + error.getMessage() + "); return a record with the fields that you need");
    }
    return result;
  }

  final Throwable rebuild(String error) {
    return rules.rebuild(error, isReplayed, journal.errorValues()).orElseThrow(
        () -> new Blocked(name, "unrecordable", "its recorded error cannot be decoded"));
  }

  /** Records an exception if it is final, and throws it otherwise. */
  final StoredOutcome settle(Exception error, String statement, String key) throws Exception {
    String stored = rules.describe(error, started, journal.errorValues())
        .orElseThrow(() -> error);
    if (recorder == null) {
      return new StoredOutcome(null, stored);
    }
    if (recorder.isFinished()) {
      throw Reflection.rethrow(rebuild(stored));
    }
    try {
      return recorder.storeError(statement, name, key, stored);
    } catch (JournalException notStored) {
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
      throw new JournalException("oncegate verify has interrupted the step " + name);
    }
  }

  final <A> Object invoke(Attempt.Work<A, ?, ?> work, A argument) throws Exception {
    if (isInterruptedAt("error")) {
      throw new RuntimeException("oncegate verify has injected this error");
    }
    return work.run(argument);
  }

  final void refresh() {
    StoredJournal stored = journal.pool().use(recorder::reload);
    adopt(stored);
    if (known == null) {
      report.pending(name, kind);
    } else {
      report.loaded(stored, known);
    }
  }

  private void adopt(StoredJournal stored) {
    known = stored.steps().get(name);
    startedBy = stored.starts().get(name);
    outcome = stored.outcome(name);
  }

  /** Finds the recorded outcome, which stays unknown if the work may run. */
  private void visit() {
    crashAt("before");
    adopt(recorder.journal());
    if (known != null && !outcome.isKnown()) {
      refresh(); // Its attempt may have recorded or withdrawn it meanwhile.
    }
    var decision = recorder.request().decision().filter(it -> it.step().equals(name));
    if (decision.isPresent() && decision.get().applyTo(this) || outcome.isKnown()) {
      return;
    }
    if (known == null) {
      progress.awaitRecordedSteps();
      boolean repeatsRejection =
          kind.equals(Recorder.TRANSACTION) && recorder.journal().steps().isEmpty();
      if (recorder.isFinished() && !repeatsRejection) {
        throw new Blocked(name, "new", "the journal finished without it");
      }
    } else if (!keepsItsKey()) {
      throw new Blocked(name, "unrepeatable", "it may have taken effect, and cannot be repeated");
    } else if (known.age().toMillis() >= recorder.request().provider() / 10 * 9) {
      throw new Blocked(name, "expired", "the provider may have forgotten its key");
    }
  }
}
