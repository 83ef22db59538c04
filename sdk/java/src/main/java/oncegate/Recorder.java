package oncegate;

import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import javax.sql.DataSource;
import oncegate.Attempt.Action;
import oncegate.Journal.Step;
import oncegate.JournalException.Blocked;
import oncegate.JournalException.Superseded;

/** What an attempt reads from its journal and writes to it. Results are JSON text. */
final class Recorder {
  static final String CALL = "call";
  static final String CALL_ONCE = "call_once";
  static final String TRANSACTION = "transaction";

  private final DataSource source;
  private final JournalHeader request;
  private final Map<String, Object> own;
  private StoredJournal journal;

  /** Creates the request's journal or takes it over. */
  Recorder(DataSource source, JournalHeader request) {
    this.source = source;
    this.request = request;
    own = request.newAttempt();
    try (Session session = Session.open(source)) {
      journal = create(session).or(() -> takeOver(session)).or(() -> create(session)).orElseThrow(
          () -> new Blocked(null, "it is older than the retention, and has no journal"));
    }
    if (journal.state().equals("closed")) {
      throw new Blocked(null, "an operator has closed the journal");
    }
    if (journal.since() > request.since() || !journal.digest().equals(request.digest())) {
      throw new Blocked(null, "the journal belongs to another request");
    }
    asHolder(own.get("attempt").equals(journal.holder()));
  }

  /** Returns the step's recorded result, or null if its work may run. */
  String visit(String name, String kind, Set<String> visited) {
    if (journal.steps().containsKey(name) && journal.steps().get(name).result().isEmpty()) {
      // Its attempt may have recorded or withdrawn it meanwhile.
      try (Session session = Session.open(source)) {
        journal = StoredJournal.load(session, request.key()).orElseThrow(Superseded::new);
      }
      asHolder(own.get("attempt").equals(journal.holder()));
    }
    Step known = journal.steps().get(name);
    if (known == null) {
      checkAll(visited);
      if (!journal.state().equals("open")) {
        throw new Blocked(name, "the journal finished without it");
      }
    } else if (known.result().isPresent()) {
      return known.result().get();
    } else if (!known.kind().equals(CALL) || !kind.equals(CALL)) {
      throw new Blocked(name, "it may have taken effect, and cannot be repeated");
    } else if (known.age().toMillis() >= request.provider() / 10 * 9) {
      throw new Blocked(name, "the provider may have forgotten its key");
    }
    return null;
  }

  String providerKey(String name) {
    return JournalHeader.providerKey(request.key(), journal.began(), name);
  }

  /** Commits the intent, makes the call, and returns the first result to be recorded. */
  <E extends Exception> String call(String name, String kind, Action<String, E> work) throws E {
    Map<String, Object> step = step(name, kind);
    asHolder(journal.steps().containsKey(name) || changes(Statements.START, step));
    long started = System.nanoTime();
    String result;
    try {
      result = work.run();
    } catch (Exception error) {
      if (kind.equals(CALL_ONCE) && ErrorPolicy.isNothingSent(error, started)) {
        changes(Statements.WITHDRAW, step);
      }
      throw error;
    }
    step.put("result", result);
    try (Session session = Session.open(source)) {
      return session.changes(Statements.RECORD, step)
          ? result
          : session.query(Statements.RESULT, step, row -> row.getString("result")).stream()
              .filter(Objects::nonNull).findFirst().orElseThrow(Superseded::new);
    }
  }

  /** Records a step inside the session's transaction. */
  <E extends Exception> String within(
      Session session, Duration idleTimeout, String name, Action<String, E> work) throws E {
    Map<String, Object> step = step(name, TRANSACTION);
    session.run(Statements.LIMIT, Map.of("idle_ms", Long.toString(idleTimeout.toMillis())));
    asHolder(session.changes(Statements.START, step));
    String result = work.run();
    step.put("result", result);
    asHolder(session.changes(Statements.RECORD, step));
    return result;
  }

  void finish(Set<String> visited) {
    checkAll(visited);
    asHolder(changes(Statements.FINISH, own));
  }

  private Optional<StoredJournal> create(Session session) {
    String holder = own.get("attempt").toString();
    long since = request.since();
    return session.changes(Statements.CREATE, own)
        ? Optional.of(new StoredJournal(holder, "open", since, since, request.digest(), Map.of()))
        : Optional.empty();
  }

  private Optional<StoredJournal> takeOver(Session session) {
    if (!session.changes(Statements.TAKE_OVER, own) && session.changes(Statements.REPLACE, own)) {
      session.run(Statements.CLEAR, own);
    }
    return StoredJournal.load(session, request.key());
  }

  private void checkAll(Set<String> visited) {
    for (String name : journal.steps().keySet()) {
      if (!visited.contains(name)) {
        throw new Blocked(name, "an earlier attempt ran it, but this one has not");
      }
    }
  }

  private boolean changes(String statement, Map<String, ?> values) {
    try (Session session = Session.open(source)) {
      return session.changes(statement, values);
    }
  }

  private Map<String, Object> step(String name, String kind) {
    return Json.with(own, Map.of("began", journal.began(), "name", name, "kind", kind));
  }

  private static void asHolder(boolean isHolder) {
    if (!isHolder) {
      throw new Superseded();
    }
  }
}
