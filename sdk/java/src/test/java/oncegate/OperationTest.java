package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.core.type.TypeReference;
import java.io.IOException;
import java.math.BigDecimal;
import java.net.ConnectException;
import java.time.Instant;
import java.time.LocalDate;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import oncegate.OncegateException.Unavailable;
import oncegate.Operation.Work;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

/** What only the Java client has. The shared scenarios are in sdk/tests. */
class OperationTest {
  private final OncegateClient client = OncegateClient.inMemory();
  private final Operation<String> jobs = client.operation("jobs", String.class);

  record Receipt(UUID id, BigDecimal amount, Instant at, Optional<LocalDate> due) {}

  private static <E extends Exception> Work<String, E> throwing(E error) {
    return grant -> {
      throw error;
    };
  }

  private void assertIndeterminate(String key) {
    assertThrows(OncegateException.Indeterminate.class, () -> jobs.run(key, 1, grant -> "again"));
  }

  @Test
  void ordinaryValuesAreReplayedExactly() {
    BigDecimal amount = new BigDecimal("1.000000000000000000010");
    List<Receipt> receipts = List.of(
        new Receipt(UUID.randomUUID(), amount, Instant.now(), Optional.of(LocalDate.EPOCH)),
        new Receipt(null, new BigDecimal("12.50"), null, Optional.empty()));
    var payouts = client.operation("payouts", new TypeReference<List<Receipt>>() {});
    assertEquals(new Outcome<>(receipts, false), payouts.execute(1, receipts, grant -> receipts));
    assertEquals(new Outcome<>(receipts, true), payouts.execute(1L, receipts, grant -> null));
  }

  @Test
  void payloadsAreComparedByContent() {
    // A payload, an equal one and a different one.
    Object[][] cases = {
      {new LinkedHashSet<>(List.of(1, 2)), new LinkedHashSet<>(List.of(2, 1)), Set.of(1)},
      {Optional.of(1), Optional.of(1), Optional.of(999)},
      {new BigDecimal("12.50"), 12.5, new BigDecimal("12.500000000000000001")},
    };
    for (Object[] payloads : cases) {
      UUID key = UUID.randomUUID();
      jobs.run(key, payloads[0], grant -> "paid");
      assertEquals("paid", jobs.run(key, payloads[1], grant -> "again"));
      assertThrows(OncegateException.KeyReused.class, () -> jobs.run(key, payloads[2], it -> ""));
    }
  }

  @Test
  void ambiguousKeysAndPayloadsAreRejectedBeforeTheClaim() {
    for (Object key : new Object[] {1.0, true, null, new Object(), "\ud800"}) {
      assertThrows(IllegalArgumentException.class, () -> jobs.run(key, 1, grant -> ""));
    }
    assertThrows(IllegalArgumentException.class, () -> jobs.run("k", new Object(), grant -> ""));
    assertEquals("paid", jobs.run("k", 1, grant -> "paid"));
  }

  @Test
  void unfinishedFutureLeavesTheOutcomeUnknown() {
    var any = client.operation("jobs", Object.class).releaseOn(RuntimeException.class);
    assertThrows(OncegateException.class, () -> any.run("k", 1, it -> new CompletableFuture<>()));
    assertIndeterminate("k");
  }

  @Test
  void closestClassOfThePolicyDecides() {
    Operation<String> policy = jobs.releaseOn(ConnectException.class).finalOn(IOException.class);
    ConnectException refused = new ConnectException();
    for (int run = 0; run < 2; run++) {
      assertThrows(ConnectException.class, () -> policy.run("k", 1, throwing(refused)));
    }
    for (boolean replayed : List.of(false, true)) {
      var declined = throwing(new CompletionException(new IOException("declined")));
      FinalException error = assertThrows(FinalException.class, () -> policy.run("k", 1, declined));
      assertEquals(
          List.of("IOException", "the work failed with IOException", replayed),
          List.of(error.type(), error.getMessage(), error.replayed()));
    }
    var other = throwing(new IllegalStateException(new NothingSentException("one step")));
    assertThrows(IllegalStateException.class, () -> policy.run("other", 1, other));
    assertIndeterminate("other");
  }

  @Test
  void policyIgnoresExceptionsOfNestedRuns() {
    Operation<String> policy = jobs.releaseOn(Exception.class);
    Work<String, IOException> outer = it -> policy.run("inner", 1, throwing(new IOException()));
    assertThrows(IOException.class, () -> policy.run("k", 1, outer));
    assertIndeterminate("k");
  }

  @Test
  void workCanDeclareThatNothingWasSentAfterANestedFailure() {
    Work<String, RuntimeException> outer = grant -> {
      Executable inner = () -> jobs.run("k", 1, it -> "inner");
      throw new NothingSentException(assertThrows(OncegateException.InProgress.class, inner));
    };
    assertThrows(NothingSentException.class, () -> jobs.run("k", 1, outer));
    assertEquals("paid", jobs.run("k", 1, grant -> "paid"));
  }

  @Test
  void interruptedBatchStoresTheRunningItemAndReleasesTheRest() {
    List<Item<Integer>> items = List.of(new Item<>("a", 1), new Item<>("b", 1));
    List<ItemResult<String>> results = jobs.runBatch(items, (grant, payload) -> {
      Thread.currentThread().interrupt();
      return "paid";
    });
    assertTrue(Thread.interrupted());
    assertInstanceOf(Unavailable.class, results.get(1).error());
    assertEquals("paid", jobs.run("a", 1, grant -> "again"));
    assertEquals("first", jobs.run("b", 1, grant -> "first"));
  }
}
