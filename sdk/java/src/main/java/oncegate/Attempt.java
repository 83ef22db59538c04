package oncegate;

import com.fasterxml.jackson.core.type.TypeReference;
import java.sql.Connection;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import java.util.regex.Pattern;

/**
 * One execution of a request. Each step runs on its calling thread and returns its recorded result;
 * independent steps may run on several threads. Once a step has thrown an exception that is not
 * final, the attempt starts no other and cannot finish.
 */
public final class Attempt {
  static final String COMPLETE = "complete";
  static final String INCOMPLETE = "incomplete";

  private static final Pattern STEP_NAME = Pattern.compile("[!#-\\[\\]-~]{1,128}");

  final Journal journal;
  final Progress progress;
  final FinalRules rules;

  Attempt(Journal journal, String header) {
    this(journal, new Progress(header), FinalRules.NONE);
  }

  private Attempt(Journal journal, Progress progress, FinalRules rules) {
    this.journal = journal;
    this.progress = progress;
    this.rules = rules;
  }

  /**
   * Maps step names to provider keys for a request without a journal. The default is random. For a
   * key that every request sends, use {@link #call(String, String, Class, Work)}.
   */
  public Attempt fallbackKeys(UnaryOperator<String> keyOfStep) {
    progress.fallbackKeys(Objects.requireNonNull(keyOfStep, "keyOfStep"));
    return this;
  }

  /**
   * Adds the first 200 characters of each result and exception message to what operators see of an
   * unfinished request. The cluster stores them, so they must hold no secrets.
   */
  public Attempt reportDetails() {
    progress.report.includeDetails();
    return this;
  }

  /**
   * Returns a view of the attempt whose steps record exceptions of this class, as they do any
   * {@link FinalException}. Every attempt then throws a copy, which the handler may catch to run
   * further steps and finish. Name only exceptions that prove that the step has had no effect.
   */
  public Attempt finalOn(Class<? extends Exception> type) {
    return finalOn(type, error -> true);
  }

  /** Records only the exceptions that the predicate accepts. If it throws, it has not accepted. */
  public <X extends Exception> Attempt finalOn(Class<X> type, Predicate<? super X> isFinal) {
    Objects.requireNonNull(type, "type");
    Objects.requireNonNull(isFinal, "isFinal");
    return new Attempt(journal, progress, rules.with(new FinalRules.Rule<>(type, isFinal)));
  }

  /**
   * Calls a provider that has idempotency keys, with a key that is the same in every attempt. An
   * exception leaves the outcome unknown, unless it is {@linkplain #finalOn(Class) final}.
   */
  public <T, E extends Exception> T call(String name, Class<T> type, Work<String, T, E> work)
      throws E {
    return new CallStep(this, name, Recorder.CALL, type, null, work).run();
  }

  /** A call with a generic result, such as a list. */
  public <T, E extends Exception> T call(
      String name, TypeReference<T> type, Work<String, T, E> work) throws E {
    return new CallStep(this, name, Recorder.CALL, type.getType(), null, work).run();
  }

  /**
   * A call with the application's own provider key, of 1 to 255 printable ASCII characters. Send
   * the key that the work gets, because a step that has started keeps the one with which it began.
   */
  public <T, E extends Exception> T call(
      String name, String key, Class<T> type, Work<String, T, E> work) throws E {
    return new CallStep(this, name, Recorder.KEYED_CALL, type, key, work).run();
  }

  /** A call with the application's own provider key and a generic result. */
  public <T, E extends Exception> T call(
      String name, String key, TypeReference<T> type, Work<String, T, E> work) throws E {
    return new CallStep(this, name, Recorder.KEYED_CALL, type.getType(), key, work).run();
  }

  /**
   * Calls a provider that has no idempotency keys. If an attempt starts the call and records no
   * result, later ones are blocked, unless the work threw {@link NothingSentException}.
   */
  public <T, E extends Exception> T callOnce(String name, Class<T> type, Action<T, E> work)
      throws E {
    return new CallStep(this, name, Recorder.CALL_ONCE, type, null, key -> work.run()).run();
  }

  /** A keyless call with a generic result. */
  public <T, E extends Exception> T callOnce(String name, TypeReference<T> type, Action<T, E> work)
      throws E {
    String kind = Recorder.CALL_ONCE;
    return new CallStep(this, name, kind, type.getType(), null, key -> work.run()).run();
  }

  /**
   * Commits the work's statements together with its result. The work must use only the given
   * connection or a library that {@linkplain Journal#transactions shares it}, and must not commit,
   * roll back or close it.
   */
  public <T, E extends Exception> T transaction(
      String name, Class<T> type, Work<Connection, T, E> work) throws E {
    return new TransactionStep(this, name, type, work).run();
  }

  /** A transaction with a generic result. */
  public <T, E extends Exception> T transaction(
      String name, TypeReference<T> type, Work<Connection, T, E> work) throws E {
    return new TransactionStep(this, name, type.getType(), work).run();
  }

  /**
   * Ends the attempt, and returns the Idempotency-Journal header for a response with this status,
   * or nothing if the request has no journal. Only callers of {@link Journal#beginHeader} need it.
   */
  public Optional<String> finish(int status) {
    return progress.finish(status);
  }

  static boolean isStepName(String name) {
    return name != null && STEP_NAME.matcher(name).matches();
  }

  Attempt begin() {
    progress.begin(journal.pool());
    return this;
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
