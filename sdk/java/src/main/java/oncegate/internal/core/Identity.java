package oncegate.internal.core;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Reads a database's identity. A failover changes it, so it is never cached. Its short form lacks
 * the last part: Aurora has only that form, and a stored pin of MariaDB may have it.
 */
final class Identity {
  private static final String PARTS = """
      token, (pg_control_system()).system_identifier,
          (SELECT oid FROM pg_database WHERE datname = current_database()), tableoid
      """;
  private static final String PARTS_MYSQL = """
      token, /*!50700 @@server_uuid, */ /*M! @@server_id, */ LEFT(SHA2(DATABASE(), 256), 8)
      """;
  /**
   * MariaDB has no unique ID of a server.
   * The view "partitions" reads the file's time anew, whereas "tables" caches it per open handle.
   */
  private static final String FILE_MARIADB = """
      /*M! , (SELECT CONVERT(LEFT(SHA2(CONCAT(@@datadir, UNIX_TIMESTAMP(create_time)), 256), 16)
          USING ascii) FROM information_schema.partitions
          WHERE table_schema = DATABASE() AND table_name = 'oncegate_database') */
      """;

  static final String FULL =
      query("concat_ws('-', " + PARTS + ", left(pg_walfile_name(pg_current_wal_lsn()), 8))");
  static final String SHORT =
      query("CASE WHEN NOT pg_is_in_recovery() THEN concat_ws('-', " + PARTS + ") END");
  static final String FULL_MYSQL = query("CONCAT_WS('-', " + PARTS_MYSQL + FILE_MARIADB + ")");
  static final String SHORT_MYSQL = query("CONCAT_WS('-', " + PARTS_MYSQL + ")");

  private static final Pattern TIMELINE_REFUSAL =
      Pattern.compile("wal_level must be set to|not supported for Aurora");

  /** MariaDB cannot create a file, cannot write it, or finds its disk full. */
  private static final Set<Integer> FILE_ERRORS = Set.of(1, 3, 1021);
  private static final Pattern TEMPORARY_FILE = Pattern.compile("\\(temporary\\)|#sql");

  /** An identity, with the database's row for a journal key. The digest is null without one. */
  record Location(String identity, long since, String digest) {}

  private Identity() {}

  static String identify(Session session) {
    return read(session, Statements.IDENTIFY, Map.of(), row -> row.getString(1));
  }

  /** This is one statement, because a failover can come between two. */
  static Location locate(Session session, String key) {
    return read(session, Statements.LOCATE, Map.of("key", key),
        row -> new Location(row.getString(1), row.getLong("since"), row.getString("digest")));
  }

  /** Recognizes Aurora PostgreSQL. Its failover loses no commit, so it needs no timeline. */
  static boolean refusesTimeline(Failure error) {
    return TIMELINE_REFUSAL.matcher(error.getMessage()).find();
  }

  /** Such an error of MariaDB undoes its statement, but not the transaction. */
  static boolean lacksTemporaryFile(SQLException error) {
    return FILE_ERRORS.contains(error.getErrorCode())
        && TEMPORARY_FILE.matcher(String.valueOf(error.getMessage())).find();
  }

  /** The view "tables" gives the same identity. Unlike "partitions", it needs no file. */
  static String withoutTemporaryFile(String text) {
    return text.replace("information_schema.partitions", "information_schema.tables");
  }

  static String inShortForm(String statement) {
    return statement.replace("DATABASE_ID", "SHORT_ID");
  }

  /** A database gets its identity when it is first asked. */
  private static <T> T read(
      Session session, String statement, Map<String, ?> values, Session.Reader<T> reader) {
    Session.Reader<Optional<T>> ifEnrolled =
        row -> isEnrolled(row) ? Optional.of(reader.read(row)) : Optional.empty();
    return readEitherForm(session, statement, values, ifEnrolled).or(() -> {
      session.run(Statements.ENROLL, Map.of("attempt", Header.randomId()));
      return readEitherForm(session, statement, values, ifEnrolled);
    }).orElseThrow(() -> Failures.of("the table oncegate_database does not keep its row"));
  }

  private static <T> T readEitherForm(
      Session session, String statement, Map<String, ?> values, Session.Reader<T> reader) {
    try {
      return session.query(statement, values, reader).get(0);
    } catch (Failure error) {
      if (!refusesTimeline(error)) {
        throw error;
      }
      return session.query(inShortForm(statement), values, reader).get(0);
    }
  }

  private static boolean isEnrolled(ResultSet row) throws SQLException {
    return row.getString(1) != null;
  }

  private static String query(String expression) {
    return "(SELECT " + expression + " FROM oncegate_database WHERE id = 1)";
  }
}
