package oncegate.internal.core;

import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import oncegate.internal.core.Ledger.Entry;

/** The state that the steps of one attempt share, on any number of threads. */
public final class Progress {
  /** How long a new step waits for a recorded one while nothing else happens. */
  private static final long VISIT_MILLIS = 1000;

  public final Report report = new Report();
  final Ledger ledger = new Ledger();
  final CallWrites callWrites = new CallWrites();
  /** Null if the request has no journal, as the recorder then is. */
  private final String header;
  private final Set<String> visited = new HashSet<>();
  /** The innermost step of each thread, including those that wait for a recorded one. */
  final Map<Thread, Step> running = new HashMap<>();
  private final Set<Throwable> finalErrors = Collections.newSetFromMap(new IdentityHashMap<>());
  volatile Header request;
  private volatile Recorder recorder;
  private volatile UnaryOperator<String> fallbackKeys;
  public Failure failure;
  /** Set if the only failure is this step's confirmed rollback. */
  Step rolledBack;
  private boolean startsOver;
  boolean hasEnded;
  private long lastChange;
  private int waiting;

  Progress(String header) {
    this.header = header;
  }

  void begin(Connections pool) {
    if (header == null) {
      return;
    }
    Ambient.noteJournal();
    try {
      request = Header.parse(header);
      report.requested(request);
      recorder = new Recorder(pool, request);
    } catch (RuntimeException error) {
      fail("the attempt could not begin", error);
      if (error instanceof Failure own && Failures.isOfJournal(own)) {
        own.markerWithReport = marker(own.verdict);
      }
      throw error;
    }

    StoredJournal journal = recorder.journal();
    report.began(journal);
    callWrites.loaded(journal.writes());
    journal.steps().forEach((name, step) ->
        ledger.put(name, step.kind(), Ledger.Nesting.NONE, journal.outcome(name)));
  }

  String header() {
    return header;
  }

  boolean isRequired() {
    return request != null && request.isRequired();
  }

  Recorder recorder() {
    return recorder;
  }

  public UnaryOperator<String> fallbackKeys() {
    return fallbackKeys;
  }

  public void fallbackKeys(UnaryOperator<String> keyOfStep) {
    fallbackKeys = keyOfStep;
  }

  /** Returns why the journal cannot finish, or null. */
  public synchronized Failure failure() {
    return header == null ? null : failure;
  }

  /** Returns the step whose work this thread is doing, or null. */
  public synchronized Step currentStep() {
    return running.get(Thread.currentThread());
  }

  boolean isInStep() {
    return currentStep() != null;
  }

  synchronized boolean isErrorOfStep(Throwable error) {
    return ErrorPolicy.causes(error).stream().anyMatch(finalErrors::contains);
  }

  synchronized boolean startsOver() {
    return startsOver;
  }

  public synchronized void startOver() {
    // The work of a transaction may undo its own calls before it fails.
    int own = currentStep() instanceof Nested ? 1 : 0;
    if (running.size() > own || ledger.has(Entry::isOpen)) {
      throw Failures.of("the request cannot start over while a step is open or running,"
          + " because that step may take effect");
    }
    startsOver = startsOver || !hasEnded;
  }

  /** Admits a step, which must then leave. */
  synchronized void enter(Step step) {
    String name = step.name;
    if (!hasEnded && step instanceof Nested
        && rolledBack instanceof Nested && rolledBack.name.equals(name)) {
      forgetRollback();
    }
    if (hasEnded) {
      fail("the attempt has ended; run every step before responding");
    } else if (!Step.isName(name)) {
      fail("a step name must have 1 to 128 printable ASCII characters, without spaces, quotes or"
          + " backslashes");
    } else if (currentStep() != step.parent) {
      fail("the step " + name + " is inside another step's work; only a transaction that is"
          + " withCalls may contain calls");
    } else if (visited.contains(name)) {
      fail("the step name " + name + " is used twice");
    }
    if (failure != null) {
      throw failure;
    }
    visited.add(name);
    running.put(Thread.currentThread(), step);
    startsOver = false;
    announce();
  }

  /** The error is null if the step has a result. */
  synchronized void leave(Step step, Throwable finalError) {
    if (finalError != null) {
      finalErrors.add(finalError);
    }
    if (step instanceof Nested) {
      visited.addAll(ledger.names(call -> call.isInside(step.name)));
    }
    exit(step);
  }

  /** Returns whether the failure is a rejection, after which the attempt may still finish. */
  synchronized boolean leaveFailed(Step step, Throwable error) {
    boolean isOnlyFailure = failure == null && !Failures.isOfJournal(error);
    exit(step);
    if (error != failure) {
      report.failed(step.name, error);
    }
    fail("the step " + step.name + " has failed", error);
    rolledBack = isOnlyFailure && step.isRolledBack ? step : null;
    return isRejected();
  }

  /** Throws unless the work of a transaction has reached all its calls, and each has an outcome. */
  synchronized void checkCallsEnded(String step) {
    if (failure != null) {
      throw failure; // The work may have caught it.
    }
    checkVisited(call -> call.isInside(step));
  }

  /** Holds a new step back, because it may be a recorded one under another name. */
  synchronized void awaitRecordedSteps(Step step) {
    // A transaction that has been reached answers for its own calls.
    Predicate<Entry> isAwaited = entry -> !visited.contains(entry.nesting().parent())
        || step.parent != null && entry.isInside(step.parent.name);
    waiting++;
    try {
      while (failure == null && findSkipped(isAwaited).isPresent()) {
        long left = VISIT_MILLIS - TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - lastChange);
        if (left <= 0 && waiting == running.size()) {
          checkVisited(isAwaited);
        }
        wait(left > 0 ? left : VISIT_MILLIS);
      }
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
      fail("a step was interrupted");
    } finally {
      waiting--;
    }
    if (failure != null) {
      throw failure;
    }
  }

  public synchronized Optional<String> finish(int status) {
    return new Finish(this).end(status);
  }

  synchronized void review(int status) {
    new Finish(this).review(status);
  }

  private synchronized String marker(String verdict) {
    return new Finish(this).marker(verdict);
  }

  /** Lets running steps record their outcomes, because the next attempt could block on them. */
  void awaitOtherThreads(long nanos) {
    long deadline = System.nanoTime() + nanos;
    int own = isInStep() ? 1 : 0;
    try {
      while (running.size() > own && deadline - System.nanoTime() > 0) {
        TimeUnit.NANOSECONDS.timedWait(this, deadline - System.nanoTime());
      }
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
    }
  }

  boolean isRejected() {
    return rolledBack != null && running.isEmpty() && rolledBack.mayRepeatRejection();
  }

  Optional<Failure> findSkipped(Predicate<Entry> among) {
    return ledger.names(among.and(entry -> !visited.contains(entry.name()))).stream().findFirst()
        .map(name ->
            Failures.blocked(name, "skipped", "it ran earlier, but was not reached again"));
  }

  void checkVisited(Predicate<Entry> among) {
    findSkipped(among).ifPresent(skipped -> {
      throw skipped;
    });
  }

  /** Lets the handler run a transaction again, as it may after a version conflict. */
  private void forgetRollback() {
    visited.remove(rolledBack.name);
    ledger.names(call -> call.isInside(rolledBack.name)).forEach(visited::remove);
    report.forgetFailure();
    failure = null;
    rolledBack = null;
  }

  private void exit(Step step) {
    if (step.parent == null) {
      running.remove(Thread.currentThread());
    } else {
      running.put(Thread.currentThread(), step.parent);
    }
    announce();
  }

  private void announce() {
    lastChange = System.nanoTime();
    notifyAll();
  }

  /** Keeps the attempt from finishing, with no exception to report. */
  void stop(String reason) {
    rolledBack = null;
    failure = failure == null ? Failures.of(reason) : failure;
  }

  private void fail(String misuse) {
    fail(misuse, Failures.of(misuse));
  }

  /** Keeps the first block, or else the first failure. */
  synchronized void fail(String context, Throwable error) {
    rolledBack = null;
    report.failed(null, error);
    if (failure == null || Failures.isBlock(error) && !Failures.isBlock(failure)) {
      failure = Failures.isOfJournal(error) ? (Failure) error : Failures.of(context, error);
    }
  }
}
