package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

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
import oncegate.OncegateException.Serialization;
import org.junit.jupiter.api.Test;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Mono;

/** Results that only describe work, and results that merely resemble those. */
class DeferredWorkTest {
  private static final ObjectMapper LENIENT =
      new ObjectMapper().disable(SerializationFeature.FAIL_ON_EMPTY_BEANS);

  record Receipt(Object payment) {}

  record Payout(Object id, Object offer) {}

  record Done() {}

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
        new CompletableFuture<>().minimalCompletionStage(), (Callable<Integer>) () -> 1,
        CompletableFuture.completedFuture(1), CompletableFuture.failedFuture(new IOException()));
  }

  private static List<Object> placesOf(Object work) {
    return List.of(work, List.of("paid", work), Map.of("a", Set.of(work)), new Object[] {work},
        new Receipt(work), new AtomicReference<>(work), List.of(work).iterator(),
        new Payout("po_1", work), Map.of("id", "po_1", "mails", List.of(work)));
  }

  private static void assertUnknown(OncegateClient client, Object result) {
    var any = client.operation("jobs", Object.class).releaseOn(Exception.class);
    var error = assertThrows(Serialization.class, () -> any.run("k", 1, it -> result));
    assertTrue(error.result() == result);
    assertThrows(Indeterminate.class, () -> any.run("k", 1, it -> "again"));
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
  void errorNamesTheMemberAndReachesNoEnclosingRule() {
    var any = OncegateClient.inMemory().operation("jobs", Object.class).releaseOn(Exception.class);
    Object result = Map.of("items", List.of(1, new Payout("po_1", new CompletableFuture<>())));
    var error = assertThrows(Serialization.class,
        () -> any.run("outer", 1, outer -> any.run("k", 1, it -> result)));
    assertTrue(error.getMessage().contains("result.items[1].offer "), error.getMessage());
    assertThrows(Indeterminate.class, () -> any.run("outer", 1, it -> "again"));
  }

  @Test
  void resultThatTheMapperCannotReadLeavesTheOutcomeUnknown() {
    Object[] cycle = new Object[1];
    cycle[0] = cycle;
    for (Object result : List.of(new Payout("po_1", new Unloaded()), new Object(), cycle)) {
      assertUnknown(OncegateClient.inMemory(), result);
    }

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
    assertEquals(Map.of(), replayOf(OncegateClient.inMemory(), new Done()));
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
}
