package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.type.TypeReference;
import java.lang.System.Logger.Level;
import java.lang.reflect.Type;
import java.sql.Connection;
import java.util.HashSet;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;

/**
 * One execution of a request. Its steps run one after the other on the calling thread, and return
 * their recorded results. Once a step has thrown, the attempt runs no other and cannot finish.
 */
public final class Attempt {
  static final String COMPLETE = "complete";
  static final String INCOMPLETE = "incomplete";

  private static final Pattern STEP_NAME = Pattern.compile("[!#-\\[\\]-~]{1,128}");
  /** The statuses below 500 after which a client sends its request again. */
  private static final Set<Integer> TRANSIENT = Set.of(307, 308, 401, 407, 408, 421, 425, 429);

  private final Journal journal;
  /** Null if the request has no journal, as the recorder then is. */
  private final String header;
  private final Set<String> visited = new HashSet<>();
  private Recorder recorder;
  private UnaryOperator<String> fallbackKeys = name -> UUID.randomUUID().toString();
  private JournalException failure;
  private boolean isBusy;
  private boolean hasEnded;

  Attempt(Journal journal, String header) {
    this.journal = journal;
    this.header = header;
  }

  /** Maps step names to provider keys for a request without a journal. The default is random. */
  public Attempt fallbackKeys(UnaryOperator<String> keyOfStep) {
    fallbackKeys = Objects.requireNonNull(keyOfStep, "keyOfStep");
    return this;
  }

  /**
   * Calls a provider that has idempotency keys, with a key that is the same in every attempt. An
   * exception is no result, so return a decline as a value.
   */
  public <T, E extends Exception> T call(String name, Class<T> type, Work<String, T, E> work)
      throws E {
    return step(name, Recorder.CALL, type, () -> keyed(name, work));
  }

  /** A call with a generic result, such as a list. */
  public <T, E extends Exception> T call(
      String name, TypeReference<T> type, Work<String, T, E> work) throws E {
    return step(name, Recorder.CALL, type.getType(), () -> keyed(name, work));
  }

  /**
   * Calls a provider that has no idempotency keys. If an attempt starts the call and records no
   * result, later ones are blocked, unless the work threw {@link NothingSentException}.
   */
  public <T, E extends Exception> T callOnce(String name, Class<T> type, Action<T, E> work)
      throws E {
    return step(name, Recorder.CALL_ONCE, type, () -> perform(name, Recorder.CALL_ONCE, work));
  }

  /** A keyless call with a generic result. */
  public <T, E extends Exception> T callOnce(String name, TypeReference<T> type, Action<T, E> work)
      throws E {
    String kind = Recorder.CALL_ONCE;
    return step(name, kind, type.getType(), () -> perform(name, kind, work));
  }

  /**
   * Commits the work's statements together with its result. The work must use only the given
   * connection, and must not commit, roll back or close it.
   */
  public <T, E extends Exception> T transaction(
      String name, Class<T> type, Work<Connection, T, E> work) throws E {
    return step(name, Recorder.TRANSACTION, type, () -> transact(name, work));
  }

  /** A transaction with a generic result. */
  public <T, E extends Exception> T transaction(
      String name, TypeReference<T> type, Work<Connection, T, E> work) throws E {
    return step(name, Recorder.TRANSACTION, type.getType(), () -> transact(name, work));
  }

  /**
   * Ends the attempt, and returns the Idempotency-Journal header for a response with this status,
   * or nothing if the request has no journal. Only callers of {@link Journal#beginHeader} need it.
   */
  public synchronized Optional<String> finish(int status) {
    boolean isFirst = !hasEnded;
    hasEnded = true;
    if (header == null) {
      return Optional.empty();
    }
    if (isBusy || recorder == null) {
      fail(new JournalException("a step is still running"));
    } else if (status >= 500 || TRANSIENT.contains(status)) {
      fail(new JournalException("the handler has failed"));
    } else if (isFirst && failure == null) {
      try {
        recorder.finish(visited);
      } catch (RuntimeException error) {
        Background.LOG.log(Level.WARNING, "a journal was not finished: " + error.getMessage());
        fail(error);
      }
    }
    return Optional.of(failure == null ? COMPLETE : failure.marker());
  }

  static boolean isStepName(String name) {
    return name != null && STEP_NAME.matcher(name).matches();
  }

  Attempt begin() {
    return header == null ? this : exclusively(() -> {
      recorder = new Recorder(journal.source(), JournalHeader.parse(header));
      return this;
    });
  }

  /** Returns why the journal cannot finish, or null. */
  synchronized JournalException failure() {
    return header == null ? null : failure;
  }

  private <T, E extends Exception> T step(
      String name, String kind, Type type, Action<String, E> perform) throws E {
    return exclusively(() -> {
      if (!isStepName(name)) {
        throw new JournalException("a step name must have 1 to 128 printable ASCII characters,"
            + " without spaces, quotes or backslashes");
      }
      if (!visited.add(name)) {
        throw new JournalException("the step name " + name + " is used twice");
      }
      String recorded = recorder == null ? null : recorder.visit(name, kind, visited);
      String result = recorded == null ? perform.run() : recorded;
      return journal.values().decode(result.getBytes(UTF_8), type);
    });
  }

  private <E extends Exception> String keyed(String name, Work<String, ?, E> work) throws E {
    String key = recorder == null ? fallbackKeys.apply(name) : recorder.providerKey(name);
    return perform(name, Recorder.CALL, () -> work.run(key));
  }

  private <E extends Exception> String perform(String name, String kind, Action<?, E> work)
      throws E {
    Action<String, E> encoded = () -> journal.encode(work.run());
    return recorder == null ? encoded.run() : recorder.call(name, kind, encoded);
  }

  private <E extends Exception> String transact(String name, Work<Connection, ?, E> work) throws E {
    try (Session session = Session.transaction(journal.source())) {
      Action<String, E> encoded = () -> journal.encode(work.run(session.connection()));
      String result;
      if (recorder == null) {
        result = encoded.run();
        // If the work swallowed an error, this fails, whereas a commit could silently roll back.
        session.run(Statements.NOW, Map.of());
      } else {
        result = recorder.within(session, journal.idleTimeout(), name, encoded);
      }
      session.commit();
      return result;
    }
  }

  /** Runs one action at a time. An exception fails the attempt. */
  private <T, E extends Exception> T exclusively(Action<T, E> action) throws E {
    enter();
    try {
      return action.run();
    } catch (Throwable error) {
      // A step that sent nothing says nothing about the request's other steps.
      fail(ErrorPolicy.escape(error));
      throw error;
    } finally {
      synchronized (this) {
        isBusy = false;
      }
    }
  }

  private synchronized void enter() {
    if (hasEnded) {
      fail(new JournalException("the attempt has ended; run every step before responding"));
    } else if (isBusy) {
      fail(new JournalException("another step is still running"));
    }
    if (failure != null) {
      throw failure;
    }
    isBusy = true;
  }

  private synchronized void fail(Throwable error) {
    if (failure == null) {
      failure = error instanceof JournalException own
          ? own
          : new JournalException("a step has failed", error);
    }
  }

  /** The work of a step that gets a provider key or a connection. */
  @FunctionalInterface
  public interface Work<A, T, E extends Exception> {
    T run(A argument) throws E;
  }

  /** The work of a keyless call. */
  @FunctionalInterface
  public interface Action<T, E extends Exception> {
    T run() throws E;
  }
}
