package oncegate;

import java.lang.System.Logger.Level;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;
import oncegate.JournalException.Blocked;

/** The state that the steps of one attempt share, on any number of threads. */
final class Progress {
  /** The statuses below 500 after which a client sends its request again. */
  private static final Set<Integer> TRANSIENT = Set.of(307, 308, 401, 407, 408, 421, 425, 429);
  /** How long a new step waits for a recorded one while nothing else happens. */
  private static final long VISIT_MILLIS = 1000;
  private static final long DRAIN_NANOS = 5 * Protocol.SECOND;

  final Report report = new Report();
  /** Null if the request has no journal, as the recorder then is. */
  private final String header;
  private final Set<String> visited = new HashSet<>();
  /** The step that each thread is in, including those that wait for a recorded one. */
  private final Map<Thread, String> running = new HashMap<>();
  private volatile Recorder recorder;
  private volatile UnaryOperator<String> fallbackKeys;
  private JournalException failure;
  /** Whether the only failure is a rollback, with nothing else started. */
  private boolean isRejected;
  /** Set if a transaction around a step was rolled back. */
  private Blocked loss;
  private boolean hasEnded;
  private long lastChange;
  private int waiting;
  private int results;
  private int callResults;
  private int finalErrors;

  Progress(String header) {
    this.header = header;
  }

  void begin(Connections pool) {
    try {
      if (header != null) {
        JournalHeader request = JournalHeader.parse(header);
        report.requested(request);
        recorder = new Recorder(pool, request);
        report.began(recorder.journal());
      }
    } catch (RuntimeException error) {
      fail("the attempt could not begin", error);
      if (error instanceof JournalException own) {
        own.markerWithReport = report.appendTo(own.verdict());
      }
      throw error;
    }
  }

  Recorder recorder() {
    return recorder;
  }

  UnaryOperator<String> fallbackKeys() {
    return fallbackKeys;
  }

  void fallbackKeys(UnaryOperator<String> keyOfStep) {
    fallbackKeys = keyOfStep;
  }

  /** Returns why the journal cannot finish, or null. */
  synchronized JournalException failure() {
    return header == null ? null : failure;
  }

  /** Admits a step, which must then leave. */
  synchronized void enter(String name) {
    if (hasEnded) {
      fail("the attempt has ended; run every step before responding");
    } else if (!Attempt.isStepName(name)) {
      fail("a step name must have 1 to 128 printable ASCII characters, without spaces, quotes or"
          + " backslashes");
    } else if (running.containsKey(Thread.currentThread())) {
      fail("the step " + name + " is inside another step's work");
    } else if (visited.contains(name)) {
      fail("the step name " + name + " is used twice");
    }
    if (failure != null) {
      throw failure;
    }
    visited.add(name);
    running.put(Thread.currentThread(), name);
    announce();
  }

  synchronized void leave(String kind, StoredOutcome outcome) {
    if (outcome.result() == null) {
      finalErrors++;
    } else {
      results++;
      callResults += kind.equals(Recorder.TRANSACTION) ? 0 : 1;
    }
    running.remove(Thread.currentThread());
    announce();
  }

  /** Returns whether the failure is a rejection, after which the attempt may still finish. */
  synchronized boolean leaveFailed(Throwable error, boolean isRolledBack) {
    boolean isAlone = failure == null && visited.size() == 1 && recorded().isEmpty();
    String name = running.remove(Thread.currentThread());
    if (error != failure) {
      report.failed(name, error);
    }
    fail("the step " + name + " has failed", error);
    isRejected = isRolledBack && isAlone;
    announce();
    return isRejected;
  }

  /** Takes back a step's result. The attempt can then end only by refusing an unpaid request. */
  synchronized void retract(Blocked reason) {
    if (!hasEnded) {
      results--;
      loss = loss == null ? reason : loss;
    }
  }

  /** Holds a new step back, because it may be a recorded one under another name. */
  synchronized void awaitRecordedSteps() {
    waiting++;
    try {
      while (failure == null && !visited.containsAll(recorded())) {
        long left = VISIT_MILLIS - TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - lastChange);
        if (left <= 0 && waiting == running.size()) {
          checkAllVisited();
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

  synchronized Optional<String> finish(int status) {
    boolean isFirst = !hasEnded;
    if (isFirst && header == null) {
      review(status);
    }
    hasEnded = true;
    if (header == null) {
      return Optional.empty();
    }
    boolean isUnpaid = status >= 400 && isFinal(status) && (callResults == 0 || isDecline(status));
    if (loss != null && !isUnpaid) {
      fail("a step was rolled back", loss);
    }
    if (!running.isEmpty() || recorder == null) {
      stop("a step is still running");
      awaitOtherThreads(isFirst ? DRAIN_NANOS : 0);
    } else if (!isFinal(status)) {
      stop("the handler has failed");
    } else if (isFirst && mayFinish(status)) {
      failure = null;
      try {
        checkAllVisited();
        recorder.finish();
      } catch (RuntimeException error) {
        Background.LOG.log(Level.WARNING, "a journal was not finished: " + error.getMessage());
        fail("the journal was not finished", error);
      }
    }
    String marker = failure == null ? completeMarker(status) : failure.verdict();
    return Optional.of(report.appendTo(marker));
  }

  /** Tells of a failure that only a journal would expose. */
  synchronized void review(int status) {
    if (isFinal(status) && !(mayFinish(status) && running.isEmpty())) {
      String reason = failure == null ? running.values() + " still running" : failure.getMessage();
      Background.LOG.log(Level.WARNING, "with a journal, this request would stay unfinished ("
          + reason + "); if an exception proves that its step had no effect, use finalOn");
    }
  }

  /** Lets running steps record their outcomes, because the next attempt could block on them. */
  private void awaitOtherThreads(long nanos) {
    long deadline = System.nanoTime() + nanos;
    int own = running.containsKey(Thread.currentThread()) ? 1 : 0;
    try {
      while (running.size() > own && deadline - System.nanoTime() > 0) {
        TimeUnit.NANOSECONDS.timedWait(this, deadline - System.nanoTime());
      }
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
    }
  }

  private static boolean isFinal(int status) {
    return status < 500 && !TRANSIENT.contains(status);
  }

  private boolean mayFinish(int status) {
    return failure == null || isRejected && status >= 400;
  }

  private boolean isDecline(int status) {
    return status == 402 && (callResults == 0 || callResults == 1 && finalErrors == 0);
  }

  private String completeMarker(int status) {
    boolean hasEffects = status >= 300 && results > 0 && !isDecline(status);
    return Attempt.COMPLETE + (hasEffects ? "; effects" : "");
  }

  private Set<String> recorded() {
    return recorder == null ? Set.of() : recorder.journal().steps().keySet();
  }

  private void checkAllVisited() {
    for (String name : recorded()) {
      if (!visited.contains(name)) {
        throw new Blocked(name, "skipped", "an earlier attempt ran it, but this one has not");
      }
    }
  }

  private void announce() {
    lastChange = System.nanoTime();
    notifyAll();
  }

  /** Keeps the attempt from finishing, with no exception to report. */
  private void stop(String reason) {
    isRejected = false;
    failure = failure == null ? new JournalException(reason) : failure;
  }

  private void fail(String misuse) {
    fail(misuse, new JournalException(misuse));
  }

  /** Keeps the first block, or else the first failure. */
  private synchronized void fail(String context, Throwable error) {
    isRejected = false;
    report.failed(null, error);
    if (failure == null || error instanceof Blocked && !(failure instanceof Blocked)) {
      failure = error instanceof JournalException own ? own : new JournalException(context, error);
    }
  }
}
