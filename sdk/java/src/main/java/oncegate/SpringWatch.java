package oncegate;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;

/** Watches the work of a step in a Spring transaction for what will not commit with the step. */
final class SpringWatch implements AutoCloseable {
  private static final String SEPARATE = "the work suspends its transaction, as REQUIRES_NEW does,"
      + " so a crash repeats what it writes there; join the step, or move that into a call";

  private final RunningStep step;
  private boolean hasEnded;
  private boolean hasSuspended;
  private JournalException refusal;

  SpringWatch(RunningStep step) {
    this.step = step;
    Spring.onSuspension(this::suspending);
  }

  /** Reviews work that has returned, and tells whether the step's connection saw all it did. */
  boolean review(List<?> earlierListeners) {
    checkNotRefused();
    boolean hasOtherSource = Spring.sourcesInUse().size() > 1;
    if (hasOtherSource) {
      step.warn("foreign-session", "the work has used another DataSource, whose writes do not"
          + " commit with the step; give Journal.transactions the manager of that source");
    }

    List<?> added = new ArrayList<>(Spring.listeners());
    added.removeAll(earlierListeners);
    if (added.stream().anyMatch(SpringWatch::actsAfterCommit)) {
      step.warn("after-commit", "a crash after the commit skips the work's transactional listeners,"
          + " because a recorded step does not run again; write to an outbox in the step instead");
    }
    return !hasSuspended && !hasOtherSource && added.isEmpty();
  }

  /** The work may have caught the refusal, and would then go on without that write. */
  void checkNotRefused() {
    if (refusal != null) {
      throw refusal;
    }
  }

  @Override
  public void close() {
    hasEnded = true;
  }

  private void suspending() {
    TransactionAdapter adapter = step.journal.adapter();
    boolean isInCall = step.progress.currentStep() != step;
    if (hasEnded || isInCall) {
      return;
    }
    if (adapter == null) {
      checkSuspension();
    } else {
      adapter.checkSuspension(this::checkSuspension);
    }
  }

  private void checkSuspension() {
    hasSuspended = true;
    try {
      step.refuseOrWarn("requires-new", SEPARATE);
    } catch (JournalException error) {
      refusal = error;
      throw error;
    }
  }

  /** Libraries also listen in order to release their sessions, which is no effect. */
  private static boolean actsAfterCommit(Object listener) {
    return Stream.of(listener.getClass().getMethods())
        .filter(method -> List.of("afterCommit", "afterCompletion").contains(method.getName()))
        .map(method -> method.getDeclaringClass().getName())
        .anyMatch(owner ->
            !owner.matches("org\\.(springframework\\.(jdbc|orm|transaction\\.support)|mybatis).*"));
  }
}
