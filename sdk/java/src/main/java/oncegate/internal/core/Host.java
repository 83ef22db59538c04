package oncegate.internal.core;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Optional;
import java.util.stream.Stream;
import javax.sql.DataSource;

/**
 * Knows the frameworks, drivers and ORMs around a handler. A host that cannot tell says so, and
 * only the static methods of this interface decide what that means.
 */
public interface Host {
  /** A host's reply to a question. */
  public enum Answer { YES, NO, UNKNOWN }

  /** Tells whether this thread's session is a step's to use, which it is not in a transaction. */
  Answer owns();

  /** Tells whether an ORM holds unsaved changes for this thread. A broken session may throw. */
  Answer wrote();

  /** Tells whether the exception or one of its causes is a timeout. */
  Answer timedOut(Throwable error);

  /** Returns whether every exception of this class is a timeout, or is named like one. */
  boolean isTimeout(Class<?> type);

  /** Tells whether an exception that has left the handler is a failure, and not its response. */
  Answer failed(Throwable error);

  /** Returns an attribute of the request that a framework has bound to this thread, or null. */
  Object requestAttribute(String name);

  /** Returns the explanation for a step that does not own its session. */
  String foreignTransactionAdvice();

  /** Returns what the application's library adds to a transaction step. */
  Carrier carrier(Step transaction);

  /** Returns the state that the connections of one pool share. */
  Driver driver();

  /** Returns a source whose connections are outside the application's transactions. */
  DataSource unwrap(DataSource source);

  /** Returns nothing unless the pool tells how full it is. */
  Optional<Usage> usage(DataSource source);

  /** Reads an HTTP response, or an exception that carries one. */
  Optional<Temporary.Status> statusOf(Object value);

  /** Returns the exceptions with which libraries report the same error of the database. */
  Stream<Throwable> translations(Throwable error);

  /** Returns whether a framework's exception only carries another. */
  boolean isWrapper(Throwable error);

  /** Returns whether an ORM manages the instances of this class. */
  boolean isEntity(Class<?> type);

  /** Returns whether a library converts this class to JSON by itself. */
  boolean hasOwnJson(Class<?> type);

  /** Returns whether a library's class describes work that runs only when somebody subscribes. */
  boolean isLazy(Class<?> type);

  /** Returns whether this thread is in a transaction whose rollback could still undo writes. */
  boolean mayRollBack();

  /** The connections of a pool that are in use, and the most that it opens. */
  record Usage(int active, int size) {}

  /** What a JDBC driver needs before the journal uses its connections. */
  interface Driver {
    /** Examines a connection that is in no transaction. */
    void detect(Connection connection) throws SQLException;

    void adapt(Connection connection) throws SQLException;
  }

  /** Decides on {@link #owns}. Plain JDBC shows no transaction, and its steps must still run. */
  static boolean countsAsOwn(Answer owns) {
    return owns != Answer.NO;
  }

  /** Decides on {@link #wrote}. A replay would silently drop a write that was overlooked. */
  static boolean countsAsWrite(Answer wrote) {
    return wrote != Answer.NO;
  }

  /**
   * Decides on {@link #timedOut}. A rule that names the timeout's class overrides a doubt, and a
   * certain answer too unless the journal is required.
   */
  static boolean countsAsTimeout(Answer timedOut, boolean isNamed, boolean isRequired) {
    return isNamed ? timedOut == Answer.YES && isRequired : timedOut != Answer.NO;
  }

  /** Decides on {@link #failed}. An exception may have come between two steps. */
  static boolean countsAsFailure(Answer failed) {
    return failed != Answer.NO;
  }

  /** Decides whether a denial came before its handler. Releasing the key needs proof of that. */
  static boolean countsAsUnstarted(Answer precedesHandler) {
    return precedesHandler == Answer.YES;
  }
}
