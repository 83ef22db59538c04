package oncegate;

import java.lang.reflect.Type;
import java.util.Map;
import java.util.UUID;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;
import oncegate.Attempt.Work;

/** A step that commits its intent, calls a provider, and records the outcome. */
final class CallStep extends RunningStep {
  private static final Pattern KEY = Pattern.compile("[ -~]{1,255}");

  private final String ownKey;
  private final Work<String, ?, ?> work;
  private boolean hasSentStart;

  CallStep(
      Attempt attempt, String name, String kind, Type type, String key, Work<String, ?, ?> work) {
    super(attempt, name, kind, type);
    ownKey = key;
    this.work = work;
  }

  @Override
  StoredOutcome execute() throws Exception {
    String key = kind.equals(Recorder.CALL_ONCE) ? null : chooseKey();
    if (recorder != null) {
      if (known == null) {
        commitIntent();
      } else if (renewedKey == null) {
        recorder.restart(name);
      }
      report.started(name, recorder.attempt(), key);
    }
    Object value;
    try {
      value = invoke(work, key != null && isInterruptedAt("unsendable") ? key + "\nx" : key);
    } catch (Exception error) {
      if (ErrorPolicy.isNothingSent(error, started)) {
        withdraw();
      }
      return settle(error, Statements.FAIL, key);
    }
    crashAt("inside");
    String result = encode(value);
    if (result != null && recorder != null) {
      result = recorder.storeResult(name, result);
    }
    if (unrecordable != null) {
      report.ended(name, new StoredOutcome(result, null));
      throw unrecordable;
    }
    return new StoredOutcome(result, null);
  }

  private String chooseKey() {
    if (known != null) {
      return renewedKey == null ? known.providerKey().orElseThrow() : renewedKey;
    }
    if (kind.equals(Recorder.KEYED_CALL)) {
      if (ownKey == null || !KEY.matcher(ownKey).matches()) {
        throw new JournalException(
            "the provider key of step " + name + " must have 1 to 255 printable ASCII characters");
      }
      return ownKey;
    }
    UnaryOperator<String> fallback = progress.fallbackKeys();
    if (recorder == null) {
      return fallback == null ? UUID.randomUUID().toString() : fallback.apply(name);
    }
    if (fallback != null) {
      Background.warnOnce(name, "the journal overrides fallbackKeys; to send your own key, use"
          + " call(name, key, type, work)");
    }
    return recorder.providerKey(name);
  }

  private void commitIntent() {
    try {
      journal.pool().use(session -> {
        hasSentStart = true;
        recorder.start(session, startStatement(ownKey), name,
            ownKey == null ? Map.of("kind", kind) : Map.of("kind", kind, "provider_key", ownKey));
        return null;
      });
    } catch (JournalException error) {
      if (hasSentStart && error.getCause() != null) {
        withdraw();
      }
      throw error;
    }
  }

  /** Removes the intent of a keyless call that was not made. */
  private void withdraw() {
    if (recorder != null && kind.equals(Recorder.CALL_ONCE)) {
      recorder.withdraw(name);
      report.pending(name, kind);
    }
  }
}
