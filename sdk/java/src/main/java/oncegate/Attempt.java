package oncegate;

import com.fasterxml.jackson.core.type.TypeReference;
import java.sql.Connection;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import oncegate.internal.core.Ambient;
import oncegate.internal.core.AttemptSlot;
import oncegate.internal.core.FinalRules.Rule;
import oncegate.internal.core.Isolation;
import oncegate.internal.core.Recorder;
import oncegate.internal.core.StepOptions;
import oncegate.internal.core.View;

/**
 * One execution of a request. Each step runs on its calling thread and returns its recorded result;
 * independent steps may run on several threads. Once a step has thrown an exception that is not
 * final, the attempt starts no other and cannot finish.
 */
public final class Attempt {
  static {
    Wiring.install();
  }

  final View view;

  private Attempt(View view) {
    this.view = view;
  }

  static Attempt of(View view) {
    return (Attempt) view.facade(Attempt::new);
  }

  /**
   * Returns the attempt of the request, job or step that this thread is running. Anywhere else, it
   * returns one whose calls run unrecorded. Pass the attempt itself to other threads.
   *
   * @throws JournalException if the request has a journal, but its attempt has not begun, or if
   *     the thread may be working for such a request; see {@link #unrecorded}
   */
  public static Attempt current() {
    return of(Ambient.slot().flatMap(AttemptSlot::current)
        .orElseGet(() -> new View(Journal.withoutDatabase().store, null)));
  }

  /**
   * Runs code that serves no request, such as a scheduled task, with steps that record nothing.
   * Once a process has received a journal, {@link #current} needs this declaration outside requests
   * and jobs. Inside one, it changes nothing.
   */
  public static <T, E extends Exception> T unrecorded(Action<T, E> task) throws E {
    Runnable unbind = Ambient.bindUnrecorded();
    try {
      return task.run();
    } finally {
      unbind.run();
    }
  }

  /**
   * Maps step names to provider keys for a request without a journal. The default is random. For a
   * key that every request sends, use {@link #call(String, String, Class, Work)}.
   */
  public Attempt fallbackKeys(UnaryOperator<String> keyOfStep) {
    view.progress.fallbackKeys(Objects.requireNonNull(keyOfStep, "keyOfStep"));
    return this;
  }

  /**
   * Adds the first 200 characters of each result and exception message to what operators see of an
   * unfinished request. The cluster stores them, so they must hold no secrets.
   */
  public Attempt reportDetails() {
    view.progress.report.includeDetails();
    return this;
  }

  /**
   * Returns a view of the attempt whose steps turn exceptions of this class into a {@link
   * FinalException}, which has only the simple name of their class. The handler may catch that to
   * run further steps. Name only exceptions that prove that the step has had no effect.
   */
  public Attempt finalOn(Class<? extends Exception> type) {
    return finalOn(type, error -> true);
  }

  /** Records only the exceptions that the predicate accepts. If it throws, it has not accepted. */
  public <X extends Exception> Attempt finalOn(Class<X> type, Predicate<? super X> isFinal) {
    Objects.requireNonNull(type, "type");
    Objects.requireNonNull(isFinal, "isFinal");
    return with(view.options.withRules(view.options.rules().with(new Rule<>(type, isFinal))));
  }

  /**
   * Returns a view whose transactions may make calls, on their own thread. A rollback keeps those
   * calls, so work that runs again must reach each of them with the same {@link #payload}.
   */
  public Attempt withCalls() {
    return with(view.options.withCalls());
  }

  /**
   * Returns a view whose calls state what they ask of the provider, such as a basket and an amount.
   * A call inside a transaction needs this, and blocks the request if it changes.
   */
  public Attempt payload(Object payload) {
    return with(view.options.withPayload(payload));
  }

  /** Returns a view whose transactions have a level such as {@code TRANSACTION_SERIALIZABLE}. */
  public Attempt isolation(int level) {
    return with(view.options.withIsolation(Isolation.of(level)));
  }

  /**
   * Declares that nothing remains of the request's steps, because they only read or were undone. If
   * the response releases the key, the next request gets a new journal. A later step withdraws it.
   *
   * @throws JournalException while a step is open or running
   */
  public void startOver() {
    view.progress.startOver();
  }

  /**
   * Calls a provider that has idempotency keys, with a key that is the same in every attempt. An
   * exception leaves the outcome unknown, unless it is {@linkplain #finalOn(Class) final}.
   */
  public <T, E extends Exception> T call(String name, Class<T> type, Work<String, T, E> work)
      throws E {
    return view.call(name, Recorder.CALL, type, null, given -> work.run(given));
  }

  /** A call with a generic result, such as a list. */
  public <T, E extends Exception> T call(
      String name, TypeReference<T> type, Work<String, T, E> work) throws E {
    return view.call(name, Recorder.CALL, type.getType(), null, given -> work.run(given));
  }

  /**
   * A call with the application's own provider key, of 1 to 255 printable ASCII characters. Send
   * the key that the work gets, because a step that has started keeps the one with which it began.
   */
  public <T, E extends Exception> T call(
      String name, String key, Class<T> type, Work<String, T, E> work) throws E {
    return view.call(name, Recorder.KEYED_CALL, type, key, given -> work.run(given));
  }

  /** A call with the application's own provider key and a generic result. */
  public <T, E extends Exception> T call(
      String name, String key, TypeReference<T> type, Work<String, T, E> work) throws E {
    return view.call(name, Recorder.KEYED_CALL, type.getType(), key, given -> work.run(given));
  }

  /**
   * Calls a provider that has no idempotency keys. If an attempt starts the call and records no
   * result, later ones are blocked, unless the work threw {@link NothingSentException}.
   */
  public <T, E extends Exception> T callOnce(String name, Class<T> type, Action<T, E> work)
      throws E {
    return view.call(name, Recorder.CALL_ONCE, type, null, key -> work.run());
  }

  /** A keyless call with a generic result. */
  public <T, E extends Exception> T callOnce(String name, TypeReference<T> type, Action<T, E> work)
      throws E {
    String kind = Recorder.CALL_ONCE;
    return view.call(name, kind, type.getType(), null, key -> work.run());
  }

  /**
   * Commits the work's statements together with its result. The work must use only the given
   * connection or a library that {@linkplain Journal#transactions shares it}, and must not commit,
   * roll back or close it.
   */
  public <T, E extends Exception> T transaction(
      String name, Class<T> type, Work<Connection, T, E> work) throws E {
    return view.transaction(name, type, connection -> work.run(connection));
  }

  /** A transaction with a generic result. */
  public <T, E extends Exception> T transaction(
      String name, TypeReference<T> type, Work<Connection, T, E> work) throws E {
    return view.transaction(name, type.getType(), connection -> work.run(connection));
  }

  /**
   * Ends the attempt, and returns the Idempotency-Journal header for a response with this status,
   * or nothing if the request has no journal. Only callers of {@link Journal#beginHeader} need it.
   */
  public Optional<String> finish(int status) {
    return view.progress.finish(status);
  }

  private Attempt with(StepOptions declared) {
    return of(view.with(declared));
  }

  /** The work of a step that gets a provider key or a connection. */
  @FunctionalInterface
  public interface Work<A, T, E extends Exception> {
    T run(A argument) throws E;
  }

  /** Work that takes no argument, such as that of a keyless call. */
  @FunctionalInterface
  public interface Action<T, E extends Exception> {
    T run() throws E;
  }
}
