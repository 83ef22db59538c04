package oncegate.internal.core;

import java.lang.reflect.Type;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.stream.Stream;

/** A step whose statements commit together with its result. It takes its fence first. */
class Transaction extends Step {
  final Carrier carrier = host.carrier(this);
  /** Null unless a library shows what the work does. */
  Carrier.Watch watch;

  private final Work<Connection> work;
  private boolean isEntered;
  private boolean countsWrites;
  private boolean isConfirmed;
  /** Set once only the commit is left. */
  private String result;
  /** Set if the result waits for hooks that run after the commit, so that a crash there blocks. */
  private boolean awaitsHooks;
  private Exception workError;
  private Runnable restoreLimit = () -> {};

  /** Carries any exception through an adapter, which must roll back and must not retry. */
  @SuppressWarnings("serial")
  private static final class Abort extends RuntimeException {
    private final Exception reason;

    Abort(Exception reason) {
      super("the step is rolled back: " + reason, null, true, false);
      this.reason = reason;
    }
  }

  Transaction(View attempt, String name, Type type, Work<Connection> work) {
    super(attempt, name, Recorder.TRANSACTION, type);
    this.work = work;
  }

  @Override
  boolean mayRepeatRejection() {
    return ledger.isEmpty();
  }

  @Override
  final StoredOutcome execute() throws Exception {
    Connections.Loan loan = journal.transactionPool().request(journal.adapter() == null);
    try (loan) {
      carrier.adapter().orElse(this::transactWithJdbc)
          .transact(connection -> enter(loan, connection));
    } catch (Abort abort) {
      if (abort.reason != workError) {
        throw abort.reason;
      }
      return judgeRollback(workError);
    } catch (Exception error) {
      if (awaitsHooks && result != null && confirmInPool()) {
        throw error; // It is a hook's, so no rule may take it for a rollback.
      }
      if (result != null) {
        return judgeCommit(error);
      }
      if (!isEntered) {
        throw loan.refusal(error);
      }
      // Without a clean rollback, the work may only have noticed a lost connection.
      throw workError != null ? workError : Session.failed(error);
    }

    if (result == null || recorder != null && !isConfirmed && !confirmInPool()) {
      throw Failures.of("the database has not committed the step " + name
          + "; a TransactionAdapter must begin its own transaction, in the journal's database");
    }
    return new StoredOutcome(awaitsHooks ? recorder.storeResult(name, result) : result, null);
  }

  Duration idleTimeout() {
    return journal.idleTimeout();
  }

  /** Sends the transaction's first statements, together with the one that starts the step. */
  void start(Session session, List<String> statements, Map<String, Object> values) {
    if (recorder.isFinished()) {
      session.runAll(statements, values);
      return;
    }
    statements.add(startStatement(null));
    Recorder.asHolder(session.runAll(statements, values).get(statements.size() - 1) > 0);
  }

  /** Throws if the transaction that has begun cannot serve the step. */
  void checkTransaction() {}

  /** Throws if work that has returned must not commit. */
  void checkReturned() {}

  void record(Session session, Map<String, Object> values, boolean mayBeRead) {
    boolean hasRow = awaitsHooks
        ? !session.query(Statements.CONFIRM, values, row -> true).isEmpty()
        : session.changes(mayBeRead ? Variants.RECORD_PROVEN : Statements.RECORD, values);
    if (!hasRow) {
      throw Failures.of("the transaction of step " + name + " has ended before its work,"
          + " as it does after a deadlock; the work must not catch that error");
    }
  }

  StoredOutcome judgeRollback(Exception error) throws Exception {
    isRolledBack = !Temporary.isCancellation(error)
        && ErrorPolicy.causes(error).stream().noneMatch(Failure.class::isInstance);
    return failFinally(error, describe(error).orElseThrow(() -> error));
  }

  /** A deferred constraint can refuse the commit. If it succeeded after all, the result wins. */
  StoredOutcome judgeCommit(Exception error) throws Exception {
    Exception cause = error.getCause() instanceof SQLException ofDriver ? ofDriver : error;
    return failFinally(error, describe(error).orElseThrow(() -> Session.failed(cause)));
  }

  StoredOutcome failFinally(Exception error, String stored) throws Exception {
    return settle(error, stored, Statements.START_WITH, null);
  }

  /** A rollback undoes everything, so the rule may name any of the exception's causes. */
  private Optional<String> describe(Exception error) {
    return describeFinal(
        error, Stream.concat(ErrorPolicy.causes(error).stream(), host.translations(error)));
  }

  private void transactWithJdbc(Consumer<Connection> step) throws SQLException {
    try (Borrowed borrowed = new Borrowed(journal.transactionPool(), false)) {
      try {
        step.accept(borrowed.connection());
        commit(new Session(borrowed.connection()));
      } catch (Abort abort) {
        borrowed.connection().rollback();
        throw abort;
      } finally {
        restoreLimit.run();
      }
    }
  }

  /** PostgreSQL's driver does not report a COMMIT that has rolled back. MySQL's always does. */
  private void commit(Session session) throws SQLException {
    if (recorder == null || session.isMySql()) {
      session.connection().commit();
      isConfirmed = true;
    } else {
      isConfirmed = accept(session.commitAndQuery(confirmation(), recorder.step(name, Map.of())));
    }
  }

  private boolean confirmInPool() {
    Map<String, Object> values = recorder.step(name, Map.of());
    return accept(journal.pool().use(
        session -> session.query(confirmation(), values, row -> row.getString(1))));
  }

  private String confirmation() {
    return awaitsHooks ? Statements.CONFIRM : Variants.CONFIRM_RESULT;
  }

  private boolean accept(List<String> confirmedKinds) {
    confirmedKinds.forEach(confirmed -> storedKind = confirmed);
    if (awaitsHooks && !confirmedKinds.isEmpty()) {
      report.started(name, recorder.attempt(), null);
    }
    return !confirmedKinds.isEmpty();
  }

  private void enter(Connections.Loan loan, Connection connection) {
    if (isEntered) {
      throw new Abort(Failures.of("a TransactionAdapter must run a step only once"));
    }
    isEntered = true;
    loan.grant();
    try (Carrier.Watch opened = carrier.watch()) {
      watch = opened;
      journal.pool().driver().adapt(connection);
      Session session = new Session(connection);
      session.checkInTransaction();
      checkTransaction();
      open(session);
      if (watch != null) {
        watch.guardIsolation(connection);
      }
      result = perform(session);
    } catch (Exception error) {
      throw new Abort(error);
    } finally {
      if (journal.adapter() != null) {
        restoreLimit.run(); // After the commit, the connection is out of reach.
      }
    }
  }

  /** Starts the step, and makes the database end the transaction if this process freezes. */
  private void open(Session session) {
    List<String> statements = new ArrayList<>();
    if (options.isolation() != null) {
      statements.add(options.isolation().statement());
      if (watch != null) {
        watch.noteIsolation(options.isolation().level());
      }
    }
    if (recorder == null) {
      session.runAll(statements, Map.of());
      return;
    }

    if (session.isMySql()) {
      Runnable restore = session.override("wait_timeout", idleTimeout());
      if (watch != null) {
        watch.onCompletion(restore);
      } else {
        restoreLimit = restore;
      }
    } else {
      statements.add(Statements.LIMIT);
      countsWrites = seesAllWrites() && !recorder.request().stores()
          && !ledger.has(Ledger.Entry::isEffect);
      if (countsWrites) {
        statements.add(Variants.COUNT_WRITES);
      }
    }
    String idle = Long.toString(idleTimeout().toMillis());
    start(session, statements, recorder.step(name, Map.of("kind", kind, "idle_ms", idle)));
  }

  /** An unknown library may write when it commits, or outside the step's transaction. */
  private boolean seesAllWrites() {
    return watch != null || journal.adapter() == null && !carrier.mayWriteElsewhere();
  }

  private String perform(Session session) throws Exception {
    if (report.isSent()) {
      throw startedLate();
    }

    if (watch != null) {
      watch.beforeWork();
    }
    Object value;
    try (StepConnection connection = new StepConnection(session.connection(), this)) {
      value = invoke(work, connection.handle());
      if (watch != null) {
        watch.flush();
      }
    } catch (Exception error) {
      workError = error;
      throw error;
    }
    crashAt("inside");
    checkReturned();
    boolean isContained = watch == null || watch.review();

    String encoded = encode(value);
    if (unrecordable != null) {
      throw unrecordable;
    } else if (recorder != null && recorder.isFinished()) {
      throw Failures.blocked(
          name, "new", "the request was rejected, but the step would now succeed");
    } else if (recorder == null) {
      // If the work swallowed an error, this fails, whereas a commit could silently roll back.
      session.checkUsable();
    } else {
      boolean mayBeRead = countsWrites && isContained && !ledger.has(Ledger.Entry::isEffect);
      awaitsHooks = watch != null && watch.hasHooks();
      Map<String, Object> values = recorder.step(name, Map.of());
      values.put("result", awaitsHooks ? null : encoded);
      record(session, values, mayBeRead);
    }
    return encoded;
  }
}
