package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.module.SimpleModule;
import io.reactivex.rxjava3.core.Completable;
import io.reactivex.rxjava3.core.Flowable;
import io.reactivex.rxjava3.core.Maybe;
import io.reactivex.rxjava3.core.Observable;
import io.reactivex.rxjava3.core.Single;
import java.io.IOException;
import java.nio.file.Path;
import java.util.AbstractList;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.SubmissionPublisher;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import oncegate.OncegateException.Indeterminate;
import oncegate.OncegateException.NotReplayable;
import org.junit.jupiter.api.Test;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

/** Results that only describe work, and results that merely resemble those. */
class DeferredWorkTest {
  private static final ObjectMapper LENIENT =
      new ObjectMapper().disable(SerializationFeature.FAIL_ON_EMPTY_BEANS);

  record Receipt(Object payment) {}

  record Payout(Object id, Object offer) {}

  record Token(String id) implements Supplier<String> {
    @Override
    public String get() {
      return id;
    }
  }

  /** Like an ORM's lazy list after its session. */
  private static final class Unloaded extends AbstractList<Object> {
    @Override
    public Object get(int index) {
      throw new IllegalStateException("no session");
    }

    @Override
    public int size() {
      throw new IllegalStateException("no session");
    }
  }

  private static List<Object> deferred() {
    return List.of(
        Mono.fromCallable(() -> 1), Flux.just(1, 2), Observable.just(1), Single.just(1),
        Maybe.just(1), Completable.complete(), Flowable.just(1), new SubmissionPublisher<>(),
        Stream.of(1), IntStream.of(1), new CompletableFuture<>(), new FutureTask<>(() -> 1),
        new CompletableFuture<>().minimalCompletionStage(), (Callable<Integer>) () -> 1);
  }

  private static List<Object> placesOf(Object work) {
    return List.of(work, List.of("paid", work), Map.of("a", Set.of(work)), new Object[] {work},
        new Receipt(work), new AtomicReference<>(work), List.of(work).iterator());
  }

  private static void assertUnknown(OncegateClient client, Object result) {
    var any = client.operation("jobs", Object.class).releaseOn(Exception.class);
    assertThrows(OncegateException.class, () -> any.run("k", 1, it -> result), result::toString);
    assertThrows(Indeterminate.class, () -> any.run("k", 1, it -> "again"), result::toString);
  }

  private static void assertCompletedWithoutResult(Object result) {
    var any = OncegateClient.inMemory().operation("jobs", Object.class).releaseOn(Exception.class);
    assertThrows(NotReplayable.class, () -> any.run("k", 1, it -> result));
    assertThrows(NotReplayable.class, () -> any.run("k", 1, it -> "again"));
  }

  private static Object replayOf(OncegateClient client, Object result) {
    Operation<Object> any = client.operation("jobs", Object.class);
    Object first = any.run("k", 1, it -> result);
    assertEquals(new Outcome<>(first, true), any.execute("k", 1, it -> "again"));
    return first;
  }

  @Test
  void deferredWorkAnywhereInAResultLeavesTheOutcomeUnknown() {
    for (Object work : deferred()) {
      placesOf(work).forEach(result -> assertUnknown(OncegateClient.inMemory(), result));
      placesOf(work).forEach(result -> assertUnknown(OncegateClient.inMemory(LENIENT), result));
    }
    assertUnknown(OncegateClient.inMemory(), List.of(new Object(), new Receipt(Mono.just(1))));
  }

  @Test
  void cancelledOrFailedFuturesLeaveTheOutcomeUnknown() {
    FutureTask<Integer> task = new FutureTask<>(() -> 1);
    CompletableFuture<Integer> future = new CompletableFuture<>();
    task.cancel(false);
    future.cancel(false);
    for (Object work : List.of(task, future, CompletableFuture.failedFuture(new IOException()))) {
      assertUnknown(OncegateClient.inMemory(), List.of(work));
    }
  }

  @Test
  void beanWithDataMayOfferAFunctionOrAFuture() {
    Runnable refund = () -> {};
    Object failed = CompletableFuture.failedFuture(new IOException());
    for (Object offer : List.of(refund, new CompletableFuture<>(), failed)) {
      Object payouts = List.of(new Payout("po_1", offer));
      Object asBeans = LENIENT.convertValue(payouts, Object.class);
      assertEquals(asBeans, replayOf(OncegateClient.inMemory(), payouts));
      assertUnknown(OncegateClient.inMemory(), new Payout(offer, offer));
      assertUnknown(OncegateClient.inMemory(), new Payout(List.of(offer), Map.of("a", offer)));
      assertUnknown(OncegateClient.inMemory(), List.of(new Payout("po_1", offer), offer));
    }
    assertUnknown(OncegateClient.inMemory(), new Payout("po_1", Mono.just(1)));
  }

  @Test
  void offerMayBeAnywhereInAMapOrABeanWithData() {
    Runnable refund = () -> {};
    for (Object offer : List.of(refund, new CompletableFuture<>())) {
      List<Object> results = List.of(
          Map.of("id", "po_1", "mail", offer),
          Map.of("order", new Token("po_1"), "mails", List.of(offer)),
          new Payout("po_1", List.of(offer)));
      for (Object result : results) {
        Object asBeans = LENIENT.convertValue(result, Object.class);
        assertEquals(asBeans, replayOf(OncegateClient.inMemory(LENIENT), result));
      }
      assertCompletedWithoutResult(new Payout(new Object(), offer));
    }
    assertUnknown(OncegateClient.inMemory(), Map.of("id", "po_1", "charge", Mono.just(1)));
  }

  @Test
  void unreadableCollectionCompletesTheKeyAndHidesNoWork() {
    assertCompletedWithoutResult(new Payout("po_1", new Unloaded()));
    assertCompletedWithoutResult(new Payout(new Unloaded(), new CompletableFuture<>()));
    assertUnknown(OncegateClient.inMemory(), new Payout(new Unloaded(), Mono.just(1)));

    Attempt attempt = Journal.withoutDatabase().beginHeader(null);
    assertThrows(JournalException.Blocked.class,
        () -> attempt.call("pay", Object.class, key -> new Receipt(new Unloaded())));
  }

  @Test
  void stepIsBlockedByDeferredWork() {
    for (Object work : deferred()) {
      Attempt attempt = Journal.withoutDatabase().objectMapper(LENIENT).beginHeader(null);
      assertThrows(JournalException.Blocked.class,
          () -> attempt.call("pay", Object.class, key -> List.of(work)));
    }
  }

  @Test
  void defaultMapperRefusesADeferredTypeBeforeTheClaim() {
    OncegateClient client = OncegateClient.inMemory();
    List<Operation<?>> operations = List.of(
        client.operation("jobs", new TypeReference<Mono<String>>() {}),
        client.operation("jobs", new TypeReference<List<Single<String>>>() {}),
        client.operation("jobs", new TypeReference<Optional<Stream<String>>>() {}),
        client.operation("jobs", new TypeReference<CompletableFuture<String>>() {}));
    for (Operation<?> operation : operations) {
      assertThrows(OncegateException.class, () -> operation.run("k", 1, it -> null));
      var results = operation.runBatch(List.of(new Item<>("k", 1)), (grant, payload) -> null);
      assertInstanceOf(OncegateException.class, results.get(0).error());
    }
    assertEquals("paid", replayOf(client, "paid"));
  }

  @Test
  void finishedWorkIsStoredAndReplayed() {
    Iterable<Integer> lazy = () -> Stream.of(1).iterator();
    for (Object result : List.of(Set.of(1), new ArrayDeque<>(Set.of(1)), lazy, lazy.iterator())) {
      assertEquals(List.of(1), replayOf(OncegateClient.inMemory(), result));
    }
    assertEquals(Map.of("id", "t"), replayOf(OncegateClient.inMemory(), new Token("t")));

    var finished = List.of(CompletableFuture.completedFuture(1));
    Object asBeans = LENIENT.convertValue(finished, Object.class);
    assertEquals(asBeans, replayOf(OncegateClient.inMemory(), finished));
  }

  @Test
  void applicationsSerializerMayDoTheWork() {
    ObjectMapper mapper = new ObjectMapper();
    OncegateClient client = OncegateClient.inMemory(mapper);
    mapper.registerModule(new SimpleModule().addSerializer(Mono.class, new JsonSerializer<>() {
      @Override
      @SuppressWarnings("rawtypes")
      public void serialize(Mono work, JsonGenerator output, SerializerProvider provider)
          throws IOException {
        output.writeObject(work.block());
      }
    }));
    assertEquals(List.of(7), replayOf(client, List.of(Mono.fromCallable(() -> 7))));
    assertUnknown(OncegateClient.inMemory(mapper), Mono.just(Flux.just(7)));
    assertUnknown(OncegateClient.inMemory(mapper), Mono.error(new IOException()));
  }

  @Test
  void iteratorThatFailsHalfwayLeavesTheOutcomeUnknown() {
    Iterable<Integer> payments = () -> Stream.of(1, 0, 1).map(it -> 1 / it).iterator();
    for (Object result : List.of(payments, payments.iterator(), new Receipt(payments))) {
      assertUnknown(OncegateClient.inMemory(), result);
    }
  }

  @Test
  void otherUnencodableResultStillCompletesTheKey() {
    Operation<Object> any = OncegateClient.inMemory().operation("jobs", Object.class);
    Object result = List.of(Path.of("receipt"), CompletableFuture.completedFuture(1), new Object());
    for (int run = 0; run < 2; run++) {
      assertThrows(NotReplayable.class, () -> any.run("k", 1, it -> result));
    }
  }
}
