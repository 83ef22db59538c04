package oncegate;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import javax.sql.DataSource;

/** A borrowed connection, which runs statements in the notation of the journal contract. */
final class Session implements AutoCloseable {
  private static final String NOW = "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)";
  private static final Pattern PLACEHOLDER = Pattern.compile(":([a-z_]+)");

  private Connection connection;
  private boolean hadAutoCommit;

  interface Reader<T> {
    T read(ResultSet row) throws SQLException;
  }

  private Session(DataSource source, boolean autoCommit) {
    // Pools refuse an interrupted thread, but the result of its call must still be recorded.
    boolean isInterrupted = Thread.interrupted();
    try {
      connection = source.getConnection();
      hadAutoCommit = connection.getAutoCommit();
      connection.setAutoCommit(autoCommit);
    } catch (SQLException error) {
      close();
      throw failed(error);
    } finally {
      if (isInterrupted) {
        Thread.currentThread().interrupt();
      }
    }
  }

  /** Commits each statement, whatever the pool's default is. */
  static Session open(DataSource source) {
    return new Session(source, true);
  }

  /** Rolls back unless it is committed. */
  static Session transaction(DataSource source) {
    return new Session(source, false);
  }

  Connection connection() {
    return connection;
  }

  /** Returns the number of rows that the statement changed. */
  int run(String statement, Map<String, ?> values) {
    try (PreparedStatement prepared = prepare(statement)) {
      bind(prepared, statement, values).execute();
      return prepared.getUpdateCount();
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  boolean changes(String statement, Map<String, ?> values) {
    return run(statement, values) > 0;
  }

  <T> List<T> query(String statement, Map<String, ?> values, Reader<T> reader) {
    try (PreparedStatement prepared = prepare(statement);
        ResultSet rows = bind(prepared, statement, values).executeQuery()) {
      List<T> all = new ArrayList<>();
      while (rows.next()) {
        all.add(reader.read(rows));
      }
      return all;
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  void commit() {
    try {
      connection.commit();
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  @Override
  public void close() {
    if (connection == null) {
      return;
    }
    try (Connection borrowed = connection) {
      if (!borrowed.getAutoCommit()) {
        borrowed.rollback();
      }
      borrowed.setAutoCommit(hadAutoCommit);
    } catch (SQLException broken) {
      Background.LOG.log(Level.DEBUG, "a connection was not reset", broken);
    }
  }

  private PreparedStatement prepare(String statement) throws SQLException {
    String text = PLACEHOLDER.matcher(statement).replaceAll("?").replace("NOW_MS", NOW);
    return connection.prepareStatement(text);
  }

  private static PreparedStatement bind(
      PreparedStatement prepared, String statement, Map<String, ?> values) throws SQLException {
    var names = PLACEHOLDER.matcher(statement);
    for (int index = 1; names.find(); index++) {
      prepared.setObject(index, values.get(names.group(1)));
    }
    return prepared;
  }

  private static JournalException failed(SQLException cause) {
    return new JournalException("the journal's database failed", cause);
  }
}
