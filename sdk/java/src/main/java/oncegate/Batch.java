package oncegate;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Function;
import oncegate.Operation.ItemWork;
import oncegate.internal.core.Background;

/** Claims a part of a batch together, and runs its work in order on the calling thread. */
final class Batch<T> {
  private final Protocol protocol;
  private final List<Claim> claims = new CopyOnWriteArrayList<>();
  private final CompletableFuture<Void> finished = new CompletableFuture<>();
  private volatile boolean isShuttingDown;

  private Batch(Protocol protocol) {
    this.protocol = protocol;
  }

  static <P, T> List<ItemResult<T>> run(
      Protocol protocol, List<Item<P>> items, Function<Item<P>, Job<T>> jobs, ItemWork<P, T> work) {
    List<ItemResult<T>> results = new ArrayList<>();
    for (int from = 0; from < items.size(); from += BatchingSender.ITEMS_MAX) {
      int to = Math.min(from + BatchingSender.ITEMS_MAX, items.size());
      results.addAll(new Batch<T>(protocol).runPart(items.subList(from, to), jobs, work));
    }
    return results;
  }

  private <P> List<ItemResult<T>> runPart(
      List<Item<P>> items, Function<Item<P>, Job<T>> jobs, ItemWork<P, T> work) {
    Thread hook = new Thread(this::shutDown, "oncegate-shutdown");
    unlessShuttingDown(() -> Runtime.getRuntime().addShutdownHook(hook));
    // The items are claimed together, so closing the client also waits for their release.
    InFlight.Entry running = protocol.inFlight().beginBatch();
    try {
      List<Callable<CompletableFuture<Outcome<T>>>> starts = new ArrayList<>();
      for (Item<P> item : items) {
        try {
          protocol.inFlight().checkOpen();
          Job<T> job = jobs.apply(item);
          prefetch(job.claim());
          starts.add(() -> job.start(grant -> work.run(grant, item.payload())));
        } catch (IllegalArgumentException | OncegateException invalid) {
          starts.add(() -> CompletableFuture.failedFuture(invalid));
        }
      }
      List<CompletableFuture<Outcome<T>>> outcomes = starts.stream().map(this::start).toList();
      return outcomes.stream().map(this::result).toList();
    } finally {
      claims.forEach(Claim::cancel);
      running.end();
      finished.complete(null);
      unlessShuttingDown(() -> Runtime.getRuntime().removeShutdownHook(hook));
    }
  }

  private void prefetch(Claim claim) {
    claims.add(claim);
    if (isShuttingDown || Thread.currentThread().isInterrupted()) {
      claim.cancel();
    }
    claim.prefetch();
  }

  private CompletableFuture<Outcome<T>> start(Callable<CompletableFuture<Outcome<T>>> item) {
    try {
      return item.call();
    } catch (Exception error) {
      if (error instanceof InterruptedException) {
        Thread.currentThread().interrupt();
      }
      return CompletableFuture.failedFuture(error);
    }
  }

  private ItemResult<T> result(CompletableFuture<Outcome<T>> outcome) {
    try {
      return new ItemResult<>(outcome.join(), null);
    } catch (CompletionException | CancellationException error) {
      return new ItemResult<>(null, error.getCause() instanceof Exception cause ? cause : error);
    }
  }

  /** Releases the items that have not started, and gives the running one time to finish. */
  private void shutDown() {
    isShuttingDown = true;
    claims.forEach(Claim::cancel);
    Background.await(finished, 2 * protocol.requestTimeout());
    protocol.drain(2 * protocol.requestTimeout());
  }

  private void unlessShuttingDown(Runnable changeHooks) {
    try {
      changeHooks.run();
    } catch (IllegalStateException shutdownInProgress) {
      isShuttingDown = true;
    }
  }
}
