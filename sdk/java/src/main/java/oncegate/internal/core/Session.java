package oncegate.internal.core;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Types;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** Runs statements in the notation of the journal contract, on PostgreSQL or MySQL. */
public record Session(Connection connection) {
  /** Statements whose parameters include this one check the database's identity. */
  static final String PIN = "pin";

  /** Converts the current row. */
  public interface Reader<T> {
    T read(ResultSet row) throws SQLException;
  }

  boolean isMySql() {
    try {
      String product = connection.getMetaData().getDatabaseProductName();
      return product.contains("MySQL") || product.contains("MariaDB");
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  /** Returns the number of rows that the statement changed. */
  int run(String statement, Map<String, ?> values) {
    return runAll(List.of(statement), values).get(0);
  }

  /** Returns how many rows each statement changed. PostgreSQL takes them in one round trip. */
  List<Integer> runAll(List<String> statements, Map<String, ?> values) {
    if (statements.isEmpty() || statements.size() > 1 && isMySql()) {
      return statements.stream().map(statement -> run(statement, values)).toList();
    }
    try (PreparedStatement prepared = execute(statements, values)) {
      List<Integer> counts = new ArrayList<>(List.of(prepared.getUpdateCount()));
      while (counts.size() < statements.size()) {
        prepared.getMoreResults();
        counts.add(prepared.getUpdateCount());
      }
      return counts;
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  boolean changes(String statement, Map<String, ?> values) {
    return run(statement, values) > 0;
  }

  public <T> List<T> query(String statement, Map<String, ?> values, Reader<T> reader) {
    try (PreparedStatement prepared = execute(List.of(statement), values)) {
      return readAll(prepared.getResultSet(), reader);
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  /** Commits, and reads one column outside the transaction, in one round trip to PostgreSQL. */
  List<String> commitAndQuery(String statement, Map<String, ?> values) throws SQLException {
    try (PreparedStatement prepared = execute(List.of("COMMIT", statement), values)) {
      prepared.getMoreResults();
      return readAll(prepared.getResultSet(), row -> row.getString(1));
    }
  }

  void checkInTransaction() {
    try {
      if (connection.getAutoCommit()) {
        throw Failures.of("the TransactionAdapter's connection is in no transaction; take"
            + " it from the DataSource of the transaction manager");
      }
    } catch (SQLException error) {
      throw failed(error);
    }
  }

  void checkUsable() {
    run("SELECT 1", Map.of());
  }

  /** Sets a timeout of a MySQL session, and returns the action that restores it. */
  Runnable override(String variable, Duration limit) {
    long seconds = limit.plusMillis(999).toSeconds();
    String save = "SET @oncegate_saved = @@session." + variable;
    run(save + ", SESSION " + variable + " = " + seconds, Map.of());
    return () -> {
      try {
        run("SET SESSION " + variable + " = @oncegate_saved", Map.of());
      } catch (Failure broken) {
        Background.LOG.log(Level.DEBUG, "a connection was not reset", broken);
      }
    };
  }

  private PreparedStatement execute(List<String> statements, Map<String, ?> values)
      throws SQLException {
    boolean hasShortPin = values.get(PIN) instanceof Pin pin && pin.isShort(isMySql());
    Translation texts = Translation.of(statements, values.containsKey(PIN), hasShortPin);
    String text = isMySql() ? texts.mySql() : texts.postgres();
    try {
      return send(text, texts.names(), values);
    } catch (SQLException error) {
      String substitute = Identity.withoutTemporaryFile(text);
      if (substitute.equals(text) || !Identity.lacksTemporaryFile(error)) {
        throw error;
      }
      return send(substitute, texts.names(), values);
    }
  }

  private PreparedStatement send(String text, List<String> names, Map<String, ?> values)
      throws SQLException {
    PreparedStatement prepared = connection.prepareStatement(text);
    try {
      int index = 1;
      for (String name : names) {
        // Only text can be null. Without a type, the driver would first ask the server for it.
        if (values.get(name) == null) {
          prepared.setNull(index++, Types.VARCHAR);
        } else {
          prepared.setObject(index++, values.get(name));
        }
      }
      prepared.execute();
      return prepared;
    } catch (SQLException | RuntimeException error) {
      try (prepared) {
        throw error;
      }
    }
  }

  private static <T> List<T> readAll(ResultSet rows, Reader<T> reader) throws SQLException {
    List<T> all = new ArrayList<>();
    while (rows.next()) {
      all.add(reader.read(rows));
    }
    return all;
  }

  public static Optional<SQLException> sqlCause(Throwable error) {
    return ErrorPolicy.causes(error).stream()
        .filter(SQLException.class::isInstance).map(SQLException.class::cast).findFirst();
  }

  /** Returns whether PostgreSQL refused a statement because an earlier one had failed. */
  public static boolean isAborted(Throwable error) {
    return ErrorPolicy.causes(error).stream()
        .anyMatch(it -> it instanceof SQLException cause && "25P02".equals(cause.getSQLState()));
  }

  static Failure failed(Exception cause) {
    if (Schema.lacksTable(cause)) {
      return Failures.of(Schema.TABLE_ADVICE, cause);
    }
    String problem = Schema.lacksColumns(cause) ? Schema.ADVICE : "the journal's database failed";
    return Failures.of(problem, cause);
  }
}
