import java.sql.Connection;
import java.sql.SQLException;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Semaphore;
import javax.sql.ConnectionEvent;
import javax.sql.ConnectionEventListener;
import javax.sql.PooledConnection;
import org.postgresql.ds.PGPooledConnection;
import org.postgresql.ds.PGSimpleDataSource;

/** Up to 20 connections. Like many pools, it hands them out with auto-commit off. */
@SuppressWarnings("serial")
final class Pool extends PGSimpleDataSource {
  private final Semaphore permits = new Semaphore(20, true);
  private final Queue<Connection> idle = new ConcurrentLinkedQueue<>();

  @Override
  public Connection getConnection() throws SQLException {
    permits.acquireUninterruptibly();
    Connection used = idle.poll();
    Connection physical = used == null || used.isClosed() ? super.getConnection() : used;
    PooledConnection loan = new PGPooledConnection(physical, false);
    loan.addConnectionEventListener(new ConnectionEventListener() {
      @Override
      public void connectionClosed(ConnectionEvent event) {
        idle.add(physical);
        permits.release();
      }

      @Override
      public void connectionErrorOccurred(ConnectionEvent event) {
        loan.removeConnectionEventListener(this);
        permits.release();
      }
    });
    return loan.getConnection();
  }
}
