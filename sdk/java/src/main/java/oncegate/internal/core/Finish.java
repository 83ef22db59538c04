package oncegate.internal.core;

import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.Set;
import oncegate.internal.core.Ledger.Entry;

/** Ends an attempt, and chooses its marker. It is used only under the lock of its progress. */
public final class Finish {
  public static final String COMPLETE = "complete";
  static final String INCOMPLETE = "incomplete";
  public static final String NOT_BEGUN = "not-begun";

  /** The statuses below 500 after which a client sends its request again. */
  private static final Set<Integer> TRANSIENT = Set.of(307, 308, 401, 407, 408, 421, 425, 429);
  private static final long DRAIN_NANOS = 5 * Background.SECOND;

  private final Progress progress;
  private final Ledger ledger;

  public Finish(Progress progress) {
    this.progress = progress;
    ledger = progress.ledger;
  }

  Optional<String> end(int status) {
    boolean isFirst = !progress.hasEnded;
    if (isFirst && progress.header() == null) {
      review(status);
    }
    progress.hasEnded = true;
    if (progress.header() == null) {
      return Optional.empty();
    }

    if (!progress.running.isEmpty() || progress.recorder() == null) {
      progress.stop("a step is still running");
      progress.awaitOtherThreads(isFirst ? DRAIN_NANOS : 0);
    } else if (!isFinal(status)) {
      progress.stop("the handler has failed");
    } else if (isFirst && mayFinish(status)) {
      finishJournal();
    } else if (progress.rolledBack instanceof Nested step) {
      // A final response such as "sold out" would hide the call from every later attempt too.
      progress.findSkipped(call -> call.isInside(step.name) && !call.hasFailed())
          .ifPresent(skipped -> progress.fail("a call was skipped", skipped));
    }

    Failure failure = progress.failure;
    return Optional.of(marker(failure == null ? completion(status) : failure.verdict));
  }

  /** Tells of a failure that only a journal would expose. */
  void review(int status) {
    if (isFinal(status) && !(mayFinish(status) && progress.running.isEmpty())) {
      Failure failure = progress.failure;
      String reason = failure == null ? "a step is still running" : failure.getMessage();
      Background.LOG.log(Level.WARNING, "with a journal, this request would stay unfinished ("
          + reason + "); if an exception proves that its step had no effect, throw a"
          + " FinalException, or use finalOn");
    }
  }

  String marker(String verdict) {
    if (Failures.is(progress.failure, FailureKind.ELSEWHERE)) {
      return verdict;
    }
    if (!progress.isRequired()) {
      return progress.report.appendTo(verdict);
    }
    boolean hasSeenJournal = progress.recorder() != null || Failures.isRefusal(progress.failure);
    String pin = "database=\"" + progress.request.database() + "\"";
    return progress.report.appendTo(verdict + "; " + (hasSeenJournal ? pin : "unstarted"));
  }

  private static boolean isFinal(int status) {
    return status < 500 && !TRANSIENT.contains(status);
  }

  private boolean mayFinish(int status) {
    return progress.failure == null || progress.isRejected() && status >= 400;
  }

  private void finishJournal() {
    progress.failure = null;
    Step rolledBack = progress.rolledBack;
    try {
      progress.checkVisited(entry -> rolledBack == null || !entry.isInside(rolledBack.name));
      progress.recorder().finish();
    } catch (RuntimeException error) {
      Background.LOG.log(Level.WARNING, "a journal was not finished: " + error.getMessage());
      progress.fail("the journal was not finished", error);
    }
  }

  /** With a required journal, only the handler can say that a decline has left nothing. */
  private boolean isDecline(int status) {
    int calls = ledger.names(Entry::isSuccessfulCall).size();
    return status == 402 && !progress.isRequired()
        && (calls == 0 || calls == 1 && !ledger.has(Entry::hasFailed));
  }

  private String completion(int status) {
    if (progress.startsOver()) {
      return COMPLETE + "; start-over";
    }
    boolean hasEffects = status >= 300 && ledger.has(Entry::isEffect) && !isDecline(status);
    return COMPLETE + (hasEffects ? "; effects" : "");
  }
}
