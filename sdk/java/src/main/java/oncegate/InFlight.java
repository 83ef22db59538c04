package oncegate;

import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import oncegate.internal.core.Background;

/**
 * The runs and requests that have yet to report their outcomes. A server's shutdown need not wait
 * for them, and the threads that report are daemons.
 */
final class InFlight {
  private final Set<CompletableFuture<Void>> entries = ConcurrentHashMap.newKeySet();

  /** Counts one more until the returned action runs, which it may do more than once. */
  Runnable begin() {
    CompletableFuture<Void> ended = new CompletableFuture<>();
    entries.add(ended);
    return () -> {
      entries.remove(ended);
      ended.complete(null);
    };
  }

  /** Returns whether all have ended by the deadline, which is a {@link System#nanoTime}. */
  boolean await(long deadline) {
    while (!entries.isEmpty()) {
      for (CompletableFuture<Void> ended : entries) {
        if (!Background.await(ended, deadline - System.nanoTime())) {
          return false;
        }
      }
    }
    return true;
  }
}
