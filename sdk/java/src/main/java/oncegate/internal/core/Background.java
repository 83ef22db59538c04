package oncegate.internal.core;

import java.lang.System.Logger;
import java.lang.System.Logger.Level;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Supplier;

/** The client's daemon threads. The common pool is not used, because the work may occupy it. */
public final class Background {
  public static final Logger LOG = System.getLogger("oncegate");

  public static final long SECOND = TimeUnit.SECONDS.toNanos(1);

  /** Has a thread per call in flight, so a renewal never waits behind new claims. */
  public static final ExecutorService CALLS = Executors.newCachedThreadPool(Background::daemon);

  /** A step's warning can have names that come from data. */
  private static final int WARNINGS_MAX = 1000;
  /** The warnings that were logged. */
  private static final Set<String> WARNINGS = ConcurrentHashMap.newKeySet();

  private Background() {}

  public static void warnOnce(String message) {
    if (WARNINGS.add(message)) {
      LOG.log(Level.WARNING, message);
    }
  }

  public static void warnOnce(String step, String message) {
    if (WARNINGS.size() < WARNINGS_MAX && WARNINGS.add(message)) {
      LOG.log(Level.WARNING, "step " + step + ": " + message);
    }
  }

  public static ScheduledThreadPoolExecutor scheduler(int threads) {
    var scheduler = new ScheduledThreadPoolExecutor(threads, Background::daemon);
    scheduler.setRemoveOnCancelPolicy(true);
    scheduler.setKeepAliveTime(1, TimeUnit.MINUTES);
    scheduler.allowCoreThreadTimeOut(true);
    return scheduler;
  }

  public static <V> CompletableFuture<V> submit(Supplier<V> call) {
    return CompletableFuture.supplyAsync(call, CALLS);
  }

  /** Waits for a call that an interrupt of this thread must not abort. */
  public static void run(Runnable call) {
    join(CompletableFuture.runAsync(call, CALLS));
  }

  /** Returns the result or throws the failure, regardless of interrupts. */
  public static <V> V join(CompletableFuture<V> future) {
    try {
      return future.join();
    } catch (CompletionException error) {
      throw error.getCause() instanceof RuntimeException cause ? cause : error;
    }
  }

  /** Returns whether the future was done within the time, regardless of interrupts. */
  public static boolean await(CompletableFuture<?> future, long nanos) {
    long deadline = System.nanoTime() + nanos;
    boolean isInterrupted = false;
    while (!future.isDone() && deadline - System.nanoTime() > 0) {
      try {
        future.get(deadline - System.nanoTime(), TimeUnit.NANOSECONDS);
      } catch (InterruptedException interrupt) {
        isInterrupted = true;
      } catch (ExecutionException | TimeoutException ended) {
        break;
      }
    }
    if (isInterrupted) {
      Thread.currentThread().interrupt();
    }
    return future.isDone();
  }

  private static Thread daemon(Runnable task) {
    Thread thread = new Thread(null, task, "oncegate", 0, false);
    thread.setDaemon(true);
    return thread;
  }
}
