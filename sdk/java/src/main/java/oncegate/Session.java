package oncegate;

import java.lang.System.Logger.Level;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;

/** Runs statements in the notation of the journal contract, on PostgreSQL or MySQL. */
record Session(Connection connection) {
  private static final String NOW = "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)";
  private static final String NOW_MYSQL =
      "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)";
  /** With FOR UPDATE in its subquery, MySQL's DELETE also removes the journal. */
  private static final Pattern INNER_LOCK = Pattern.compile("FOR UPDATE(?=\\s*\\))");
  private static final String CREATE_MYSQL = Statements.CREATE.replace("INSERT", "INSERT IGNORE")
      .replace("WHERE", "FROM DUAL WHERE").replace("ON CONFLICT DO NOTHING", "");
  /** The commit of START or FINISH syncs this row before anything relies on it. */
  private static final String CREATE_UNSYNCED = Statements.CREATE.replace(
      "ON CONFLICT", "AND set_config('synchronous_commit', 'off', true) IS NOT NULL ON CONFLICT");
  private static final String LIMITED_LOCK =
      Statements.LIMIT.replace("SELECT", "AND") + "IS NOT NULL FOR UPDATE";
  private static final Pattern PLACEHOLDER = Pattern.compile(":([a-z_]+)");
  /** Statements depend on the code and its settings, and never on a request. */
  private static final Map<String, Translation> TRANSLATIONS = new ConcurrentHashMap<>();

  /** A statement as each driver takes it, with the names of its parameters in order. */
  private record Translation(String postgres, String mySql, List<String> names) {}

  interface Reader<T> {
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

  void checkInTransaction() {
    try {
      if (connection.getAutoCommit()) {
        throw new JournalException("the TransactionAdapter's connection is in no transaction; take"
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
      } catch (JournalException broken) {
        Background.LOG.log(Level.DEBUG, "a connection was not reset", broken);
      }
    };
  }

  /** Makes PostgreSQL do the work of LIMIT in the statement that starts a step. */
  static String withLimit(String start) {
    return start.replace("FOR UPDATE", LIMITED_LOCK);
  }

  private static Translation translate(String statement) {
    boolean isCreate = statement.equals(Statements.CREATE);
    String postgres = (isCreate ? CREATE_UNSYNCED : statement).replace("NOW_MS", NOW);
    String mySql = INNER_LOCK.matcher(isCreate ? CREATE_MYSQL : statement)
        .replaceAll("LOCK IN SHARE MODE").replace("NOW_MS", NOW_MYSQL);
    return new Translation(
        PLACEHOLDER.matcher(postgres).replaceAll("?"),
        PLACEHOLDER.matcher(mySql).replaceAll("?"),
        PLACEHOLDER.matcher(statement).results().map(it -> it.group(1)).toList());
  }

  private static Translation translation(String statement) {
    return TRANSLATIONS.computeIfAbsent(statement, Session::translate);
  }

  private PreparedStatement prepare(String statement) throws SQLException {
    Translation texts = translation(statement);
    return connection.prepareStatement(isMySql() ? texts.mySql() : texts.postgres());
  }

  private static PreparedStatement bind(
      PreparedStatement prepared, String statement, Map<String, ?> values) throws SQLException {
    int index = 1;
    for (String name : translation(statement).names()) {
      prepared.setObject(index++, values.get(name));
    }
    return prepared;
  }

  /** Returns whether PostgreSQL refused a statement because an earlier one had failed. */
  static boolean isAborted(Throwable error) {
    return ErrorPolicy.causes(error).stream()
        .anyMatch(it -> it instanceof SQLException cause && "25P02".equals(cause.getSQLState()));
  }

  static JournalException failed(Exception cause) {
    String problem = Schema.lacksColumns(cause) ? Schema.ADVICE : "the journal's database failed";
    return new JournalException(problem, cause);
  }
}
