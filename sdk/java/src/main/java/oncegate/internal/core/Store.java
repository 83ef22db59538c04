package oncegate.internal.core;

import java.lang.System.Logger.Level;
import java.lang.reflect.Type;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;

/**
 * A journal's database and settings, and what operators do with it.
 *
 * @param applicationPool null if transaction steps use the journal's pool
 * @param adapter null unless the application has set one
 */
public record Store(
    Connections pool,
    Connections applicationPool,
    Adapter adapter,
    Values values,
    Values errorValues,
    Duration idleTimeout) {

  public View beginHeader(String header) {
    Optional<AttemptSlot> own = Ambient.knownSlot().filter(slot -> slot.serves(header));
    if (!Header.isRequiredBy(header)) {
      own.ifPresent(AttemptSlot::disclaim);
      return new View(this, header).begin();
    }
    if (own.isPresent()) {
      return own.get().fill(this).begin();
    }

    // The valve, the filter or the worker would not know of this attempt, and report none.
    if (Header.entryOf(header) == Header.Entry.ABSENT || Ambient.hasWrapper()) {
      throw Failures.of("this required journal cannot begin from a header; use begin()");
    }
    return new View(this, header).begin();
  }

  public void checkResultType(Type type) {
    values.resultTypes().flawOf(type).ifPresent(flaw -> {
      throw Failures.of(flaw.message());
    });
  }

  public long prune() {
    return pool.use(session -> {
      long now = session.query(Statements.NOW, Map.of(), row -> row.getLong("now")).get(0);
      long total = 0;
      for (int deleted = 1; deleted > 0; total += deleted) {
        deleted = session.run(Statements.PRUNE, Map.of("now", now));
      }
      return total;
    });
  }

  public Optional<StoredJournal> inspect(String request) {
    return load(keyOf(request));
  }

  public void close(String request) {
    if (request.startsWith("\"")) {
      Map<String, Object> attempt = Header.parse(request).newAttempt();
      pool.changes(Statements.CREATE, attempt);
      pool.changes(Statements.REPLACE, attempt);
    } else {
      existing(request);
    }
    pool.changes(Statements.CLOSE, Map.of("key", keyOf(request)));
  }

  public void reopen(String request) {
    existing(keyOf(request));
    pool.changes(Statements.REOPEN, Map.of("key", keyOf(request)));
  }

  public void resolve(String request, String step, Object result) {
    repair(keyOf(request), Statements.RECORD, Map.of("name", step, "result", encode(result)));
  }

  public void discard(String request, String step) {
    repair(keyOf(request), Statements.DISCARD, Map.of("name", step));
  }

  boolean hasDatabase() {
    return pool != null;
  }

  public Connections transactionPool() {
    if (!hasDatabase()) {
      throw Failures.of("no attempt has begun, so a transaction has no database; get the"
          + " attempt from Journal.begin()");
    }
    return applicationPool == null ? pool : applicationPool;
  }

  /** Returns the member with which a claim declares this journal. */
  public Map<String, Object> declaration() {
    try {
      return Map.of("journal_database", pool.use(Identity::identify));
    } catch (Failure error) {
      // No attempt can run under an empty identity, but a stored outcome is still replayed.
      Background.LOG.log(Level.WARNING, "the database was not identified: " + error.getMessage());
      return Map.of("journal_database", "");
    }
  }

  String encode(Object result) {
    return values.encodeResult(result).rawValue().toString();
  }

  private void repair(String key, String statement, Map<String, String> step) {
    StoredJournal found = existing(key);
    if (!found.state().equals("closed")) {
      throw Failures.of("the journal is " + found.state() + ", but must be closed");
    }
    Map<String, Object> row = Json.with(step, Map.of("key", key, "began", found.began()));
    if (!pool.changes(statement, row)) {
      throw Failures.of(step.get("name") + " has not started, or has a result");
    }
  }

  private Optional<StoredJournal> load(String key) {
    return pool.use(session -> StoredJournal.load(session, key));
  }

  private StoredJournal existing(String key) {
    return load(key).orElseThrow(() -> Failures.of("there is no journal for " + key));
  }

  private static String keyOf(String request) {
    return request.startsWith("\"") ? Header.parse(request).key() : request;
  }
}
