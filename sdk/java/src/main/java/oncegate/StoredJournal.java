package oncegate;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import oncegate.Journal.Step;

/** A journal's row, and its steps in the order in which they started. */
record StoredJournal(
    String holder, String state, long began, long since, String digest, Map<String, Step> steps) {

  static Optional<StoredJournal> load(Session session, String key) {
    Map<String, Step> steps = new LinkedHashMap<>();
    return session.query(Statements.LOAD, Map.of("key", key), row -> {
      if (row.getString("name") != null) {
        steps.put(row.getString("name"), step(key, row));
      }
      return new StoredJournal(
          row.getString("holder"),
          row.getString("state"),
          row.getLong("began"),
          row.getLong("since"),
          row.getString("digest"),
          steps);
    }).stream().findFirst();
  }

  private static Step step(String key, ResultSet row) throws SQLException {
    String name = row.getString("name");
    String kind = row.getString("kind");
    String providerKey = JournalHeader.providerKey(key, row.getLong("began"), name);
    return new Step(
        name,
        kind,
        kind.equals(Recorder.CALL) ? Optional.of(providerKey) : Optional.empty(),
        Optional.ofNullable(row.getString("result")),
        Duration.ofMillis(row.getLong("age_ms")));
  }
}
