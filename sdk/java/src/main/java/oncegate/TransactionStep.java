package oncegate;

import java.lang.reflect.Type;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import java.util.function.Consumer;
import oncegate.Attempt.Work;
import oncegate.JournalException.Blocked;

/** A step whose statements commit together with its result. */
final class TransactionStep extends RunningStep {
  private final Work<Connection, ?, ?> work;
  private final boolean isEnclosed = journal.adapter() == null && Spring.isUndecided();
  /** Whether the JdbcTemplates of the journal's source join the step, without an adapter. */
  private boolean isShared = journal.adapter() == null && Spring.HAS_ONLY_JDBC && !isEnclosed;
  private boolean isEntered;
  /** Set once only the commit is left. */
  private String result;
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

  TransactionStep(Attempt attempt, String name, Type type, Work<Connection, ?, ?> work) {
    super(attempt, name, Recorder.TRANSACTION, type);
    this.work = work;
  }

  @Override
  StoredOutcome execute() throws Exception {
    Connections.Loan loan = journal.pool().request(journal.adapter() == null);
    try (loan) {
      adapter().transact(connection -> enter(loan, connection));
    } catch (Abort abort) {
      if (isShared && Session.isAborted(abort.reason)) {
        return executeUnshared();
      }
      if (abort.reason != workError) {
        throw abort.reason;
      }
      isRolledBack = !FinalRules.isCancellation(workError)
          && !(workError instanceof OncegateException);
      return settle(workError, Statements.START_WITH, null);
    } catch (Exception error) {
      if (isShared && error.getClass().getSimpleName().equals("UnexpectedRollbackException")) {
        return executeUnshared();
      }
      if (result != null) {
        return settleCommit(error);
      }
      if (!isEntered) {
        throw loan.refusal(error);
      }
      // Without a clean rollback, the work may only have noticed a lost connection.
      throw workError != null ? workError : Session.failed(error);
    }
    boolean needsProof = journal.adapter() != null && recorder != null;
    if (result == null || needsProof && !recorder.hasResult(name)) {
      throw new JournalException("the TransactionAdapter has not committed the step " + name
          + "; it must begin a transaction of its own, in the journal's database");
    }
    if (awaitsOuterCommit) {
      report.started(name, recorder.attempt(), null);
      OuterTransaction.recordAfterCommit(this, result);
    }
    return new StoredOutcome(result, null);
  }

  /**
   * The work has caught an error that dooms a shared transaction, which is now rolled back. Work
   * written for 0.4.0 may do so, because its templates had connections of their own.
   */
  private StoredOutcome executeUnshared() throws Exception {
    Background.warnOnce(name, "the work catches a database error, so JdbcTemplate cannot join the"
        + " step and a crash can repeat its writes; use finalOn, and catch it outside the step");
    isShared = false;
    isEntered = false;
    result = null;
    workError = null;
    return execute();
  }

  private TransactionAdapter adapter() {
    if (journal.adapter() != null) {
      return journal.adapter();
    }
    if (isShared) {
      return step -> Spring.transact(journal.pool().source(), step);
    }
    if (Spring.HAS_ORM) {
      Background.warnOnce(name, "repositories and JdbcTemplate write outside the step's"
          + " transaction, so a crash can repeat their writes; set Journal.transactions");
    }
    return this::transactWithJdbc;
  }

  private void transactWithJdbc(Consumer<Connection> step) throws SQLException {
    try (Borrowed borrowed = new Borrowed(journal.pool().source(), false)) {
      try {
        step.accept(borrowed.connection());
        borrowed.connection().commit();
      } catch (Abort abort) {
        borrowed.connection().rollback();
        throw abort;
      } finally {
        restoreLimit.run();
      }
    }
  }

  /** A flush or a deferred constraint can refuse the commit. Spring wraps the driver's error. */
  private StoredOutcome settleCommit(Exception error) throws Exception {
    for (Throwable candidate : new Throwable[] {error, error.getCause()}) {
      if (candidate instanceof Exception refusal
          && rules.describe(refusal, started, journal.errorValues()).isPresent()) {
        return settle(refusal, Statements.START_WITH, null);
      }
    }
    throw Session.failed(error.getCause() instanceof SQLException cause ? cause : error);
  }

  private void enter(Connections.Loan loan, Connection connection) {
    if (isEntered) {
      throw new Abort(new JournalException("a TransactionAdapter must run a step only once"));
    }
    isEntered = true;
    loan.grant();
    try {
      Session session = new Session(connection);
      session.checkInTransaction();
      if (recorder != null) {
        startLimited(session);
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
  private void startLimited(Session session) {
    Duration idle = journal.idleTimeout();
    Map<String, String> values = Map.of("kind", kind, "idle_ms", Long.toString(idle.toMillis()));
    String start = startStatement(null);
    if (session.isMySql()) {
      Runnable restore = session.override("wait_timeout", idle);
      if (Spring.isUndecided() && !isEnclosed) {
        Spring.listen(() -> {}, isCommitted -> restore.run());
      } else {
        restoreLimit = restore;
      }
    } else if (recorder.isFinished()) {
      session.run(Statements.LIMIT, values);
    } else {
      start = Session.withLimit(start);
    }
    if (!recorder.isFinished()) {
      recorder.start(session, start, name, values);
    }
  }

  private String perform(Session session) throws Exception {
    boolean repeatsRejection = recorder != null && recorder.isFinished();
    Object value;
    try {
      value = invoke(work, session.connection());
    } catch (Exception error) {
      workError = error;
      throw error;
    }
    crashAt("inside");
    if (Spring.sourcesInUse().size() > 1) {
      Background.warnOnce(name, "the work has used another DataSource, whose writes do not commit"
          + " with the step; give Journal.transactions the transaction manager of that source");
    }
    String encoded = encode(value);
    awaitsOuterCommit = recorder != null && isEnclosed && !OuterTransaction.isUnchanged();
    if (unrecordable != null) {
      throw unrecordable;
    } else if (repeatsRejection) {
      throw new Blocked(name, "new", "the request was rejected, but the step would now succeed");
    } else if (recorder == null || awaitsOuterCommit) {
      // If the work swallowed an error, this fails, whereas a commit could silently roll back.
      session.checkUsable();
    } else {
      recorder.recordWithin(session, name, encoded);
    }
    return encoded;
  }
}
