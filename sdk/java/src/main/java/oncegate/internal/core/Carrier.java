package oncegate.internal.core;

import java.sql.Connection;
import java.util.Optional;
import java.util.concurrent.Callable;
import javax.sql.DataSource;

/** What the application's database library adds to one transaction step. */
public interface Carrier {
  /** Returns what begins the transaction, or nothing if the journal must use plain JDBC. */
  Optional<Adapter> adapter() throws Exception;

  /** Returns null unless the library shows what the work does in the transaction that has begun. */
  Watch watch();

  /** Returns whether the work may write through a library that the step does not watch. */
  boolean mayWriteElsewhere();

  /** Throws if the library's writes would not commit with a step that has calls. */
  void checkMayHaveCalls();

  /** Returns whether the library holds a connection of this source for the thread. */
  boolean uses(DataSource source);

  /** Watches the work for what will not commit with the step. */
  interface Watch extends AutoCloseable {
    void noteIsolation(int level);

    /** Keeps a transaction that joins the step from losing its isolation level. */
    void guardIsolation(Connection connection) throws Exception;

    /** Runs the action once the transaction has ended, while it still has its connection. */
    void onCompletion(Runnable action);

    void beforeWork();

    /** Throws if the work has caught a refusal, and sends the pending writes. */
    void beforeCall();

    Object duringCall(Callable<?> work) throws Exception;

    /** Sends the pending writes. It fails with the exception that a commit would. */
    void flush();

    /** Reviews work that has returned, and tells whether the step's connection saw all it did. */
    boolean review();

    /** Returns whether the work has left something to be done after the commit. */
    boolean hasHooks();

    @Override
    void close();
  }
}
