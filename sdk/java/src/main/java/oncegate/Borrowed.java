package oncegate;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** A connection that returns to its pool as it came. What is not committed is rolled back. */
final class Borrowed implements AutoCloseable {
  private final Connection connection;
  private boolean hadAutoCommit;

  Borrowed(DataSource source, boolean autoCommit) throws SQLException {
    connection = source.getConnection();
    try {
      hadAutoCommit = connection.getAutoCommit();
      connection.setAutoCommit(autoCommit);
    } catch (SQLException error) {
      close();
      throw error;
    }
  }

  Connection connection() {
    return connection;
  }

  @Override
  public void close() {
    try (connection) {
      if (!connection.getAutoCommit()) {
        connection.rollback();
      }
      connection.setAutoCommit(hadAutoCommit);
    } catch (SQLException broken) {
      Background.LOG.log(Level.DEBUG, "a connection was not reset", broken);
    }
  }
}
