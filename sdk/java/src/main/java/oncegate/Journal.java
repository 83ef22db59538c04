package oncegate;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import javax.sql.DataSource;

/**
 * Records a handler's steps in the application's PostgreSQL database, so that a request of an
 * operation with {@code on_unknown = "resume"} can run again after a crash without repeating an
 * effect. It needs no access to the cluster. Instances are immutable: each setting returns a copy.
 *
 * <p>The methods for operators name a request by the whole value of its Idempotency-Journal header,
 * or only by the key in it. Every method reports failures as {@link JournalException}.
 */
public final class Journal {
  /** Creates the tables. Add it to your migrations, or call {@link #createTables}. */
  public static final String SCHEMA = Statements.SCHEMA;

  private final DataSource source;
  private final Values values;
  private final Duration idleTimeout;

  /** The journal of one request. Its state is "open", "finished" or "closed". */
  public record Entry(String state, List<Step> steps) {}

  /**
   * A step that has started. Its kind is "call", "call_once" or "transaction". Its result is JSON
   * text, and is missing while the outcome is unknown.
   */
  public record Step(
      String name,
      String kind,
      Optional<String> providerKey,
      Optional<String> result,
      Duration age) {}

  /** The source must connect to the primary, and must not join the application's transactions. */
  public Journal(DataSource source) {
    this(source, new Values(Values.defaultMapper()), Duration.ofSeconds(10));
  }

  private Journal(DataSource source, Values values, Duration idleTimeout) {
    this.source = Objects.requireNonNull(source, "source");
    this.values = values;
    this.idleTimeout = idleTimeout;
  }

  /** Sets the mapper for the results of steps. */
  public Journal objectMapper(ObjectMapper mapper) {
    return new Journal(source, new Values(mapper), idleTimeout);
  }

  /**
   * Sets how long a transaction step may pause between statements before the database ends it, so
   * that another attempt can take over. The default is 10 seconds.
   */
  public Journal idleTimeout(Duration timeout) {
    if (timeout.toMillis() < 1) {
      throw new IllegalArgumentException("the idle timeout must be at least a millisecond");
    }
    return new Journal(source, values, timeout);
  }

  /**
   * Begins the attempt of a worker, which {@link Operation#run} finishes. A servlet calls {@link
   * JournalFilter#begin} instead.
   */
  public Attempt begin(Grant grant) {
    return grant.slot().fill(this).begin();
  }

  /**
   * Begins an attempt outside a servlet container, from the request's Idempotency-Journal header or
   * null. Every response then needs the header that {@link Attempt#finish} returns, or the {@link
   * JournalException#marker} of the exception that this throws.
   */
  public Attempt beginHeader(String header) {
    return new Attempt(this, header).begin();
  }

  /** Applies {@link #SCHEMA} if the tables are missing. Replicas may call it together. */
  public void createTables() {
    try (Session session = Session.transaction(source)) {
      if (session.query(Statements.HAS_TABLES, Map.of(), row -> true).isEmpty()) {
        session.run(Statements.LOCK_SCHEMA, Map.of());
        session.run(SCHEMA, Map.of());
        session.commit();
      }
    }
  }

  /** Deletes the finished and closed journals whose retention has passed, and counts them. */
  public long prune() {
    try (Session session = Session.open(source)) {
      long now = session.query(Statements.NOW, Map.of(), row -> row.getLong("now")).get(0);
      long total = 0;
      for (int deleted = 1; deleted > 0; total += deleted) {
        deleted = session.run(Statements.PRUNE, Map.of("now", now));
      }
      return total;
    }
  }

  /** Returns a request's journal, if it has one. */
  public Optional<Entry> inspect(String request) {
    try (Session session = Session.open(source)) {
      return StoredJournal.load(session, keyOf(request))
          .map(it -> new Entry(it.state(), List.copyOf(it.steps().values())));
    }
  }

  /**
   * Stops every attempt of a request from starting a step or finishing. Given the whole header
   * value, it also stops a handler that has not created its journal yet.
   */
  public void close(String request) {
    try (Session session = Session.open(source)) {
      if (request.startsWith("\"")) {
        Map<String, Object> attempt = JournalHeader.parse(request).newAttempt();
        session.run(Statements.CREATE, attempt);
        session.run(Statements.REPLACE, attempt);
      } else {
        existing(session, request);
      }
      session.run(Statements.CLOSE, Map.of("key", keyOf(request)));
    }
  }

  /** Lets the next attempt continue a closed journal. */
  public void reopen(String request) {
    try (Session session = Session.open(source)) {
      existing(session, keyOf(request));
      session.run(Statements.REOPEN, Map.of("key", keyOf(request)));
    }
  }

  /** Records the result of a blocked step that took effect. The journal must be closed. */
  public void resolve(String request, String step, Object result) {
    repair(keyOf(request), Statements.RECORD, Map.of("name", step, "result", encode(result)));
  }

  /**
   * Forgets a blocked step that had no effect, so that the next attempt makes the call. The journal
   * must be closed, and the process that started the step must have ended.
   */
  public void discard(String request, String step) {
    repair(keyOf(request), Statements.DISCARD, Map.of("name", step));
  }

  DataSource source() {
    return source;
  }

  Values values() {
    return values;
  }

  Duration idleTimeout() {
    return idleTimeout;
  }

  String encode(Object result) {
    Job.checkNotFuture(result);
    return values.encode(result).rawValue().toString();
  }

  private void repair(String key, String statement, Map<String, String> step) {
    try (Session session = Session.open(source)) {
      StoredJournal found = existing(session, key);
      if (!found.state().equals("closed")) {
        throw new JournalException("the journal is " + found.state() + ", but must be closed");
      }
      Map<String, Object> row = Json.with(step, Map.of("key", key, "began", found.began()));
      if (!session.changes(statement, row)) {
        throw new JournalException(step.get("name") + " has not started, or has a result");
      }
    }
  }

  private static StoredJournal existing(Session session, String key) {
    return StoredJournal.load(session, key)
        .orElseThrow(() -> new JournalException("there is no journal for " + key));
  }

  private static String keyOf(String request) {
    return request.startsWith("\"") ? JournalHeader.parse(request).key() : request;
  }
}
