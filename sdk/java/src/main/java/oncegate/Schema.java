package oncegate;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import javax.sql.DataSource;

/** Creates the journal's tables, and adds the columns that older ones lack. */
final class Schema {
  static final String ADVICE = "final errors and your own provider keys need these columns"
      + " (in MySQL, use longtext for text):\n" + Statements.ADD_COLUMNS.strip();

  private static final int MIGRATION_TRIES = 3;
  private static final Duration LOCK_TIMEOUT = Duration.ofSeconds(2);

  private Schema() {}

  static boolean lacksColumns(Throwable error) {
    return error instanceof SQLException refusal
        && ("42703".equals(refusal.getSQLState()) || "42S22".equals(refusal.getSQLState()));
  }

  static void apply(DataSource source) {
    for (int tries = 1; tries <= MIGRATION_TRIES; tries++) {
      try (Borrowed borrowed = new Borrowed(source, false)) {
        if (apply(new Session(borrowed.connection()), tries == MIGRATION_TRIES)) {
          borrowed.connection().commit();
          return;
        }
      } catch (SQLException error) {
        throw Session.failed(error);
      }
    }
  }

  private static boolean apply(Session session, boolean isLastTry) {
    String list = session.isMySql() ? Statements.COLUMNS_MYSQL : Statements.COLUMNS;
    List<String> columns = session.query(list, Map.of(), row -> row.getString(1));
    if (columns.isEmpty()) {
      String script = session.isMySql()
          ? Statements.SCHEMA_MYSQL
          : Statements.LOCK_SCHEMA + ";" + Statements.SCHEMA;
      Stream.of(script.strip().split(";")).forEach(it -> session.run(it, Map.of()));
      return true;
    }
    try {
      Statements.ADD_COLUMNS.lines()
          .filter(it -> columns.stream().noneMatch(name -> it.contains("COLUMN " + name + " ")))
          .forEach(it -> alter(session, it));
      return true;
    } catch (JournalException error) {
      Background.LOG.log(isLastTry ? Level.WARNING : Level.DEBUG, ADVICE, error);
      return false;
    }
  }

  private static void alter(Session session, String statement) {
    if (!session.isMySql()) {
      session.run("SET LOCAL lock_timeout = " + LOCK_TIMEOUT.toMillis(), Map.of());
      session.run(statement, Map.of());
      return;
    }
    Runnable restore = session.override("lock_wait_timeout", LOCK_TIMEOUT);
    try {
      session.run(statement.replace(" text", " longtext"), Map.of());
    } finally {
      restore.run();
    }
  }
}
