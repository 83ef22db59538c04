package oncegate;

import java.util.Optional;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinTask;

/** Tells which request or job a thread is working for. */
final class Ambient {
  /** Stands for a request that may have a journal, which this thread cannot reach. */
  static final AttemptSlot OUT_OF_REACH = new AttemptSlot(null);

  private static final ThreadLocal<AttemptSlot> CURRENT = new InheritableThreadLocal<>() {
    /** A pool's thread outlives the request that made it, and goes on to work for other ones. */
    @Override
    protected AttemptSlot childValue(AttemptSlot parent) {
      return parent == null ? null : OUT_OF_REACH;
    }
  };

  private Ambient() {}

  /** Returns the action that undoes the binding, on the same thread. */
  static Runnable bind(AttemptSlot slot) {
    AttemptSlot previous = CURRENT.get();
    CURRENT.set(slot);
    return () -> CURRENT.set(previous);
  }

  /** Returns nothing outside requests and jobs. It throws if steps would go unrecorded in one. */
  static Optional<AttemptSlot> slot() {
    AttemptSlot bound = CURRENT.get();
    if (bound != null && bound != OUT_OF_REACH) {
      return Optional.of(bound);
    }
    if (Spring.requestAttribute(AttemptSlot.ATTRIBUTE) instanceof AttemptSlot ofRequest) {
      return Optional.of(ofRequest);
    }
    if (bound == OUT_OF_REACH || ForkJoinTask.getPool() == ForkJoinPool.commonPool()) {
      throw new JournalException("this thread cannot reach its request's attempt; run steps behind"
          + " a JournalFilter, and pass the Attempt to other threads");
    }
    return Optional.empty();
  }
}
