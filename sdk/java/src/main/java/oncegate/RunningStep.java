package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.lang.reflect.Type;
import oncegate.Journal.Step;
import oncegate.JournalException.Blocked;

/** One step of an attempt: it yields its recorded outcome, or else does its work. */
abstract class RunningStep {
  final Journal journal;
  final Progress progress;
  final FinalRules rules;
  /** Null if the request has no journal. */
  final Recorder recorder;
  final String name;
  final String kind;
  final long started = System.nanoTime();
  private final Type type;
  /** Null unless an earlier attempt has started the step. */
  Step known;
  /** Set if the work's result cannot pass through JSON. */
  Blocked unrecordable;
  boolean isRolledBack;
  private boolean isReplayed;

  RunningStep(Attempt attempt, String name, String kind, Type type) {
    journal = attempt.journal;
    progress = attempt.progress;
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
    StoredOutcome outcome;
    T value = null;
    Throwable refusal = null;
    try {
      journal.checkOutsideTransaction(name);
      outcome = recorder == null ? StoredOutcome.UNKNOWN : visit();
      isReplayed = outcome.isKnown();
      outcome = isReplayed ? outcome : execute();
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
      unrecordable = new Blocked(name, "its result cannot be recorded (" + error.getMessage()
          + "); return a record with the fields that you need");
    }
    return result;
  }

  final Throwable rebuild(String error) {
    return rules.rebuild(error, isReplayed, journal.errorValues())
        .orElseThrow(() -> new Blocked(name, "its recorded error cannot be decoded"));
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
  final void start(Session session, String ownKey) {
    boolean isPlain = ownKey == null && rules.isEmpty();
    recorder.start(session, isPlain ? Statements.START : Statements.START_WITH, name, kind, ownKey);
  }

  private <T> T decode(String result) {
    return journal.values().decode(result.getBytes(UTF_8), type);
  }

  private StoredOutcome visit() {
    StoredJournal stored = recorder.journal();
    if (stored.steps().containsKey(name) && !stored.outcome(name).isKnown()) {
      // Its attempt may have recorded or withdrawn it meanwhile.
      stored = journal.pool().use(recorder::reload);
    }
    known = stored.steps().get(name);
    if (known == null) {
      progress.awaitRecordedSteps();
      boolean repeatsRejection = kind.equals(Recorder.TRANSACTION) && stored.steps().isEmpty();
      if (recorder.isFinished() && !repeatsRejection) {
        throw new Blocked(name, "the journal finished without it");
      }
    } else if (!stored.outcome(name).isKnown()) {
      recorder.checkRepeatable(known, kind);
    }
    return stored.outcome(name);
  }
}
