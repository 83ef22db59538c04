package oncegate.internal.legacy;

import static oncegate.internal.core.Reflection.call;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collection;
import java.util.Map;
import oncegate.internal.core.Background;
import oncegate.internal.core.Failure;
import oncegate.internal.core.Failures;
import oncegate.internal.core.Session;
import oncegate.internal.core.Step;
import oncegate.internal.core.StoredOutcome;
import oncegate.internal.hosts.Spring;
import oncegate.internal.hosts.SpringCarrier;

/**
 * A Spring transaction around a transaction step, which the work's repositories and templates join.
 * It is not suspended, because the work may need its rows and locks. Instead, the step has no
 * result until this transaction has committed, so a later attempt blocks if its writes may be lost.
 */
final class OuterTransaction {
  private static final String REMEDY = SpringCarrier.REMEDY;
  private static final String CONNECTION_HOLDER = "ConnectionHolder";
  private static final String HAS_WRITTEN = "SELECT txid_current_if_assigned() IS NOT NULL";

  private enum State { UNCHANGED, MAYBE_CHANGED, ABORTED }

  private final Step step;
  private final String result;
  /** PostgreSQL answers the commit of an aborted transaction with a silent rollback. */
  private boolean isAborted;

  private OuterTransaction(Step step, String result) {
    this.step = step;
    this.result = result;
  }

  /** Returns whether there is proof that a rollback would lose nothing so far. */
  static boolean isUnchanged() {
    warnOfUnknownHolders();
    Collection<?> holders = Spring.resources().values();
    return !Spring.sourcesInUse().isEmpty()
        && holders.stream().allMatch(it -> stateOf(it) == State.UNCHANGED);
  }

  /** Any library may bind a resource, but that of a DataSource is Spring's own. */
  private static void warnOfUnknownHolders() {
    boolean areKnown = Spring.sourcesInUse().stream()
        .map(Spring.resources()::get)
        .allMatch(holder -> holder.getClass().getSimpleName().equals(CONNECTION_HOLDER));
    if (!areKnown) {
      Background.warnOnce("this version of Spring does not show whether a transaction around a"
          + " step has written or is aborted; " + REMEDY);
    }
  }

  static void recordAfterCommit(Step step, String result) {
    OuterTransaction outer = new OuterTransaction(step, result);
    Spring.onCompletion(outer::beforeCommit, outer::ended);
  }

  private void beforeCommit() {
    isAborted = Spring.resources().values().stream().anyMatch(it -> stateOf(it) == State.ABORTED);
  }

  private void ended(boolean isCommitted) {
    if (!isCommitted || isAborted) {
      Failure loss = Failures.blocked(
          step.name, "unrepeatable", "the transaction around it did not commit; " + REMEDY);
      Background.LOG.log(Level.WARNING, "writes of step " + step.name + " may be lost; " + REMEDY);
      step.progress.retract(step.name, loss);
      return;
    }
    try {
      String first = step.recorder.storeResult(step.name, result);
      step.report.ended(step.name, new StoredOutcome(first, null));
    } catch (Failure error) {
      // The writes are durable, so this attempt may still finish.
      Background.LOG.log(Level.WARNING, "the result of step " + step.name + " is lost", error);
    }
  }

  private static State stateOf(Object holder) {
    try {
      boolean isUnchanged = switch (holder.getClass().getSimpleName()) {
        case CONNECTION_HOLDER -> isUnchanged((Connection) call(holder, "getConnection"));
        case "EntityManagerHolder" ->
            !(Boolean) call(call(call(holder, "getEntityManager"), "getDelegate"), "isDirty");
        default -> false;
      };
      return isUnchanged ? State.UNCHANGED : State.MAYBE_CHANGED;
    } catch (SQLException | RuntimeException error) {
      return Session.isAborted(error) ? State.ABORTED : State.MAYBE_CHANGED;
    }
  }

  private static boolean isUnchanged(Connection connection) throws SQLException {
    return connection.getMetaData().getDatabaseProductName().equals("PostgreSQL")
        && !new Session(connection).query(HAS_WRITTEN, Map.of(), row -> row.getBoolean(1)).get(0);
  }
}
