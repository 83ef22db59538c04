package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import oncegate.OncegateException.Unavailable;
import oncegate.internal.core.Warnings;
import org.junit.jupiter.api.Test;

/** What the client's close waits for. */
class InFlightTest {
  private final OncegateClient client = OncegateClient.inMemory();
  private final Operation<String> jobs = client.operation("jobs", String.class);

  @Test
  void closeWaitsForARunOnAnotherThread() {
    Thread closing = Thread.currentThread();
    CompletableFuture<Void> started = new CompletableFuture<>();
    AtomicInteger paid = new AtomicInteger();
    Thread worker = new Thread(() -> jobs.run("k", 1, grant -> {
      started.complete(null);
      while (closing.isAlive() && closing.getState() != Thread.State.TIMED_WAITING) {
        Thread.yield();
      }
      return jobs.run("nested", 1, nested -> "paid " + paid.incrementAndGet());
    }));
    worker.setDaemon(true);
    worker.start();
    started.join();

    client.close();
    assertEquals(1, paid.get());
    assertThrows(Unavailable.class, () -> jobs.run("next", 1, grant -> "paid"));
  }

  @Test
  void closeDoesNotWaitForRunsThatHaveFailed() {
    assertThrows(ArithmeticException.class, () -> jobs.run("k", 1, grant -> {
      throw new ArithmeticException();
    }));
    assertThrows(OncegateException.Indeterminate.class, () -> jobs.run("k", 1, grant -> ""));
    assertEquals("", Warnings.during(client::close));
  }

  @Test
  void closeInsideWorkDoesNotWaitForThatWork() {
    assertEquals("paid", jobs.run("k", 1, grant -> "paid" + Warnings.during(client::close)));
  }

  @Test
  void workWaitsForOtherWorkUnlessThatWaitsToo() {
    InFlight running = new InFlight();
    running.begin();
    CompletableFuture.runAsync(() -> {
      running.begin();
      assertFalse(running.close(System.nanoTime()));
    }, task -> new Thread(task).start()).join();
    assertTrue(running.close(System.nanoTime()));
  }

  @Test
  void closedClientServesTheThreadsAndBatchesOfRunningWork() {
    jobs.run("outer", 1, grant -> {
      client.close();
      var batch = jobs.runBatch(List.of(new Item<>("item", 1)), (own, payload) -> "paid");
      assertEquals("paid", batch.get(0).outcome().value());
      return CompletableFuture.supplyAsync(
          () -> jobs.run("forked", 1, own -> "paid"), task -> new Thread(task).start()).join();
    });
  }

  @Test
  void closeWaitsForTheRunningItemOfABatchAndStartsNoOther() {
    Thread closing = Thread.currentThread();
    CompletableFuture<Void> started = new CompletableFuture<>();
    CompletableFuture<Void> isClosing = new CompletableFuture<>();
    AtomicInteger paid = new AtomicInteger();
    var items = IntStream.range(0, 50).mapToObj(key -> new Item<>(key, 1)).toList();
    new Thread(() -> jobs.runBatch(items, (grant, payload) -> {
      started.complete(null);
      isClosing.join();
      return "paid " + paid.incrementAndGet();
    })).start();
    started.join();

    onceWaiting(closing, () -> isClosing.complete(null));
    client.close();
    assertEquals(1, paid.get());
  }

  private static void onceWaiting(Thread waiter, Runnable action) {
    Thread watcher = new Thread(() -> {
      while (waiter.isAlive() && waiter.getState() != Thread.State.TIMED_WAITING) {
        Thread.yield();
      }
      action.run();
    });
    watcher.setDaemon(true);
    watcher.start();
  }

  @Test
  void waitEndsAtItsDeadline() {
    InFlight running = new InFlight();
    InFlight.Entry entry = running.begin();
    entry.leave();
    assertFalse(running.close(System.nanoTime() + 1000));
    entry.end();
    assertTrue(running.close(System.nanoTime()));
  }
}
