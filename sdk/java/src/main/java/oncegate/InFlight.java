package oncegate;

import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import oncegate.internal.core.Background;

/**
 * The runs and requests that have yet to report their outcomes. A server's shutdown need not wait
 * for them, and the threads that report are daemons.
 */
final class InFlight {
  private final Set<Entry> entries = ConcurrentHashMap.newKeySet();

  /** Counts one more, whose work is on this thread. */
  Entry begin() {
    Entry entry = new Entry();
    entries.add(entry);
    return entry;
  }

  /**
   * Returns whether all that have begun by now end by the deadline, which is a {@link
   * System#nanoTime}. Work that calls this waits neither for itself, nor for other work that has
   * called it.
   */
  boolean await(long deadline) {
    Thread caller = Thread.currentThread();
    List<Entry> begun = List.copyOf(entries);
    List<Entry> own = begun.stream().filter(entry -> entry.thread.get() == caller).toList();
    own.forEach(entry -> entry.hasWaited = true);

    for (Entry entry : begun) {
      boolean mayAwaitCaller = !own.isEmpty() && entry.hasWaited;
      if (!mayAwaitCaller && !Background.await(entry.ended, deadline - System.nanoTime())) {
        return false;
      }
    }
    return true;
  }

  /** One run or request. */
  final class Entry {
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private final AtomicReference<Thread> thread = new AtomicReference<>(Thread.currentThread());
    private volatile boolean hasWaited;

    /** The work continues on this thread. */
    void enter() {
      thread.set(Thread.currentThread());
    }

    /** This thread goes on to other things, although the outcome may be still to come. */
    void leave() {
      thread.compareAndSet(Thread.currentThread(), null);
    }

    /** It may be called more than once. */
    void end() {
      entries.remove(this);
      ended.complete(null);
    }
  }
}
