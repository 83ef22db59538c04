package oncegate;

import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import oncegate.JournalException.Blocked;
import oncegate.JournalException.Superseded;

/** What an attempt reads from its journal and writes to it. Results are JSON text. */
final class Recorder {
  static final String CALL = "call";
  static final String CALL_ONCE = "call_once";
  static final String TRANSACTION = "transaction";
  static final String KEYED_CALL = "keyed_call";
  static final String FAILED = "failed";

  static final Set<String> KEYED = Set.of(CALL, KEYED_CALL);

  private final Connections pool;
  private final JournalHeader request;
  private final Map<String, Object> own;
  private final StoredJournal journal;

  /** Creates the request's journal or takes it over. */
  Recorder(Connections pool, JournalHeader request) {
    this.pool = pool;
    this.request = request;
    own = request.newAttempt();
    if (request.finished() > 0) {
      journal = pool.use(this::takeOver).filter(it -> !it.isBehind(request)).orElseThrow(() ->
          new Blocked(null, "behind", "finished steps are missing; is this the same database?"));
    } else {
      journal = pool.use(it -> create(it).or(() -> takeOver(it)).or(() -> create(it))).orElseThrow(
          () -> new Blocked(null, "pruned", "it is older than the retention, and has no journal"));
    }
    if (journal.state().equals("closed")) {
      throw new Blocked(null, "closed", "an operator has closed the journal");
    }
    if (journal.since() > request.since() || !journal.digest().equals(request.digest())) {
      throw new Blocked(null, "reused", "the journal belongs to another request");
    }
    asHolder(own.get("attempt").equals(journal.holder()));
  }

  /** Returns the journal as it was when the attempt began. */
  StoredJournal journal() {
    return journal;
  }

  boolean isFinished() {
    return !journal.state().equals("open");
  }

  StoredJournal reload(Session session) {
    return StoredJournal.load(session, request.key())
        .filter(it -> own.get("attempt").equals(it.holder()))
        .orElseThrow(Superseded::new);
  }

  JournalHeader request() {
    return request;
  }

  String attempt() {
    return own.get("attempt").toString();
  }

  String providerKey(String name) {
    return JournalHeader.providerKey(request.key(), journal.began(), name);
  }

  void start(Session session, String statement, String name, Map<String, ?> values) {
    asHolder(session.changes(statement, step(name, values)));
  }

  void restart(String name) {
    asHolder(changes(Statements.RESTART, name, Map.of()));
  }

  boolean changes(String statement, String name, Map<String, ?> values) {
    return pool.changes(statement, step(name, values));
  }

  void withdraw(String name) {
    pool.persist(session -> session.run(Statements.WITHDRAW, step(name, Map.of())));
  }

  void recordWithin(Session transaction, String name, String result) {
    asHolder(transaction.changes(Statements.RECORD, step(name, Map.of("result", result))));
  }

  /** Returns the first result to be recorded. */
  String storeResult(String name, String result) {
    Map<String, Object> step = step(name, Map.of("result", result));
    return pool.persist(session -> session.changes(Statements.RECORD, step)
        ? result
        : result(session, name).orElseThrow(Superseded::new));
  }

  boolean hasResult(String name) {
    return pool.use(session -> result(session, name)).isPresent();
  }

  /** Records a final error, and returns the outcome that counts. */
  StoredOutcome storeError(String statement, String name, String key, String error) {
    Map<String, Object> step = step(name, Map.of("kind", FAILED, "error", error));
    step.put("provider_key", key);
    return pool.persist(session -> {
      try {
        asHolder(session.changes(statement, step));
        return new StoredOutcome(null, error);
      } catch (JournalException notStored) {
        return Optional.of(reload(session).outcome(name))
            .filter(StoredOutcome::isKnown).orElseThrow(() -> notStored);
      }
    });
  }

  void finish() {
    asHolder(pool.changes(Statements.FINISH, own));
  }

  private Optional<StoredJournal> create(Session session) {
    long since = request.since();
    StoredJournal empty = new StoredJournal(
        attempt(), "open", since, since, request.digest(), Map.of(), Map.of(), Map.of());
    return session.changes(Statements.CREATE, own) ? Optional.of(empty) : Optional.empty();
  }

  private Optional<StoredJournal> takeOver(Session session) {
    if (request.isReleased()) {
      session.run(Statements.REVIVE, own);
    }
    if (!session.changes(Statements.TAKE_OVER, own) && request.finished() == 0
        && session.changes(Statements.REPLACE, own)) {
      session.run(Statements.CLEAR, own);
    }
    return StoredJournal.load(session, request.key());
  }

  private Optional<String> result(Session session, String name) {
    return session.query(Statements.RESULT, step(name, Map.of()), row -> row.getString("result"))
        .stream().filter(Objects::nonNull).findFirst();
  }

  private Map<String, Object> step(String name, Map<String, ?> more) {
    return Json.with(Json.with(own, more), Map.of("began", journal.began(), "name", name));
  }

  private static void asHolder(boolean isHolder) {
    if (!isHolder) {
      throw new Superseded();
    }
  }
}
