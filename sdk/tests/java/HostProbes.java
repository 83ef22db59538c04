import com.fasterxml.jackson.databind.ObjectMapper;
import com.zaxxer.hikari.HikariDataSource;
import java.io.ByteArrayOutputStream;
import java.io.File;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.logging.StreamHandler;
import oncegate.Attempt;
import oncegate.Journal;
import oncegate.JournalFilter;
import oncegate.internal.core.HostSpy;

/**
 * Puts a real Java library into a situation of ../test_hosts.py. Each probe returns what the
 * application sees. Only the libraries of the given rows must be on the class path.
 */
final class HostProbes {
  private static final Logger LOG = Logger.getLogger("oncegate");

  record Row(String question, String library, String situation, URI database) {}

  /** One row's request, with the pool of its application. */
  record Trial(Row row, HostSpy spy, Journal journal, HikariDataSource pool, String header) {
    boolean is(String situation) {
      return row.situation().equals(situation);
    }

    Attempt begin() {
      return journal.beginHeader(header);
    }
  }

  public static void main(String[] arguments) throws Exception {
    // Each of these installs the real host when it is initialized, which would replace the spy.
    for (Class<?> type : List.of(Journal.class, Attempt.class, JournalFilter.class)) {
      Class.forName(type.getName());
    }

    ObjectMapper json = new ObjectMapper();
    List<List<Object>> found = new ArrayList<>();
    for (Row row : json.readValue(System.getenv("HOST_PROBES"), Row[].class)) {
      found.add(probe(row));
    }
    json.writeValue(new File("answers.json"), found);
  }

  private static List<Object> probe(Row row) throws Exception {
    var log = new ByteArrayOutputStream();
    var handler = new StreamHandler(log, new SimpleFormatter());
    LOG.addHandler(handler);
    String header = "\"%s\"; since=%d; digest=\"d\"; retention=9999; provider=9999"
        .formatted(UUID.randomUUID(), System.currentTimeMillis());

    try (var spy = new HostSpy(row.question()); var journalPool = pool(row); var pool = pool(row)) {
      Journal journal = new Journal(journalPool, pool);
      journal.createTables();
      Trial trial = new Trial(row, spy, journal, pool, header);
      String outcome = switch (row.question()) {
        case "owns" -> SessionProbes.owns(trial);
        case "wrote" -> SessionProbes.wrote(trial);
        case "timed_out" -> HttpProbes.timedOut(trial);
        default -> HttpProbes.failed(trial);
      };
      handler.flush();
      return List.of(spy.strongest(), outcome, log.toString().contains("this version of"));
    } finally {
      LOG.removeHandler(handler);
    }
  }

  private static HikariDataSource pool(Row row) {
    URI url = row.database();
    String driver = row.library().endsWith("mariadb") ? "mariadb" : url.getScheme();
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl("jdbc:" + driver + "://" + url.getHost() + ":" + url.getPort() + url.getPath());
    pool.setUsername(url.getUserInfo());
    pool.setMaximumPoolSize(1);
    return pool;
  }
}
