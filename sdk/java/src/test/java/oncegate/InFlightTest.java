package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CompletableFuture;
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
    Thread worker = new Thread(() -> jobs.run("k", 1, grant -> {
      started.complete(null);
      while (closing.isAlive() && closing.getState() != Thread.State.TIMED_WAITING) {
        Thread.yield();
      }
      return "paid";
    }));
    worker.setDaemon(true);
    worker.start();
    started.join();

    client.close();
    assertEquals(new Outcome<>("paid", true), jobs.execute("k", 1, grant -> "again"));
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
      assertFalse(running.await(System.nanoTime()));
    }, task -> new Thread(task).start()).join();
    assertTrue(running.await(System.nanoTime()));
  }

  @Test
  void waitEndsAtItsDeadline() {
    InFlight running = new InFlight();
    InFlight.Entry entry = running.begin();
    entry.leave();
    assertFalse(running.await(System.nanoTime() + 1000));
    entry.end();
    assertTrue(running.await(System.nanoTime()));
  }
}
