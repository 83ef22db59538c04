package oncegate;

import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import oncegate.OncegateException.Unavailable;
import oncegate.internal.core.Background;
import oncegate.internal.core.Platform;

/**
 * The runs and requests that have yet to report their outcomes. A server's shutdown need not wait
 * for them, and the threads that report are daemons.
 */
final class InFlight {
  /** Has a request's entry, for the threads to which a framework binds that request. */
  static final String ATTRIBUTE = InFlight.class.getName();

  private final Set<Entry> entries = ConcurrentHashMap.newKeySet();
  /** The work that this thread does, or that has started this thread. */
  private final ThreadLocal<Entry> lineage = new InheritableThreadLocal<>();
  private volatile boolean isClosed;

  /** Counts work on this thread. It throws if the client is closed, unless that work is nested. */
  Entry begin() {
    Entry entry = beginBatch();
    try {
      checkOpen();
    } catch (Unavailable closed) {
      entry.end();
      throw closed;
    }
    entry.enter();
    return entry;
  }

  /** Counts a batch on this thread. Its items are not nested in it, so each must begin too. */
  Entry beginBatch() {
    Entry entry = new Entry();
    entries.add(entry);
    return entry;
  }

  void checkOpen() {
    if (isClosed && !isRunning(lineage.get())
        && !isRunning(Platform.host().requestAttribute(ATTRIBUTE))) {
      throw new Unavailable("the client is closed");
    }
  }

  private boolean isRunning(Object entry) {
    return entry != null && entries.contains(entry);
  }

  /**
   * Refuses new work, and returns whether the rest ends by the deadline, which is a {@link
   * System#nanoTime}. Work that calls this waits neither for itself, nor for other work that has
   * called it.
   */
  boolean close(long deadline) {
    isClosed = true;
    Thread caller = Thread.currentThread();
    List<Entry> own = entries.stream().filter(entry -> entry.thread.get() == caller).toList();
    own.forEach(entry -> entry.hasWaited = true);

    while (true) {
      Optional<Entry> next =
          entries.stream().filter(entry -> own.isEmpty() || !entry.hasWaited).findAny();
      if (next.isEmpty() || !Background.await(next.get().ended, deadline - System.nanoTime())) {
        return next.isEmpty();
      }
    }
  }

  /** One run or request. */
  final class Entry {
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final AtomicReference<Thread> thread = new AtomicReference<>(Thread.currentThread());
    private volatile boolean hasWaited;
    private volatile Entry outer;

    /** The work continues on this thread. */
    void enter() {
      thread.set(Thread.currentThread());
      if (lineage.get() != this) {
        outer = lineage.get();
        lineage.set(this);
      }
    }

    /** This thread goes on to other things, although the outcome may be still to come. */
    void leave() {
      thread.compareAndSet(Thread.currentThread(), null);
      if (lineage.get() == this) {
        lineage.set(isRunning(outer) ? outer : null);
      }
    }

    /** It may be called more than once. */
    void end() {
      entries.remove(this);
      ended.complete(null);
    }
  }
}
