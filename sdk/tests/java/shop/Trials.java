package shop;

import jakarta.annotation.PreDestroy;
import java.sql.Connection;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import oncegate.Attempt;
import oncegate.FinalException;
import oncegate.Journal;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.http.ResponseEntity;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.security.access.prepost.PostAuthorize;
import org.springframework.security.access.prepost.PreAuthorize;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/** Handlers with the mistakes that ordinary Spring code makes in a step, and their corrections. */
@RestController
class Trials {
  private final Journal journal;
  private final Services services;
  private final Baskets baskets;
  private final TransactionTemplate serializable;
  private final ScheduledThreadPoolExecutor pool = new ScheduledThreadPoolExecutor(1);

  record Page(List<Purchase> purchases) {}

  Trials(Journal journal, Services services, Baskets baskets, JpaTransactionManager manager) {
    this.journal = journal;
    this.services = services;
    this.baskets = baskets;
    manager.setNestedTransactionAllowed(true);
    serializable = new TransactionTemplate(manager);
    serializable.setIsolationLevel(Connection.TRANSACTION_SERIALIZABLE);
    pool.prestartAllCoreThreads(); // Its thread inherits nothing from a request.
  }

  @PreDestroy
  void stop() {
    pool.shutdown();
  }

  @PostMapping("/trials/{name}")
  public Object run(@PathVariable String name, @RequestParam String id) throws Exception {
    Attempt attempt = journal.begin().reportDetails();
    return switch (name) {
      case "entity" -> attempt.transaction("save", Page.class, connection -> null);
      case "late-entity" ->
          charge(attempt) + attempt.transaction("save", Purchase.class, connection -> null);
      case "response" -> attempt.call("charge", ResponseEntity.class, ResponseEntity::ok);
      case "unavailable" ->
          attempt.call("charge", Object.class, key -> ResponseEntity.status(503).build());
      case "lower-isolation" -> save(attempt, services::redeem);
      case "isolation" ->
          save(attempt.isolation(Connection.TRANSACTION_SERIALIZABLE), services::redeem);
      case "annotated-isolation" -> services.redeemAsStep();
      case "lower-template" -> save(attempt, this::redeemInTemplate);
      case "template" ->
          save(attempt.isolation(Connection.TRANSACTION_SERIALIZABLE), this::redeemInTemplate);
      case "separate-write" -> save(attempt, () -> services.audit(id));
      case "unsupported" -> save(attempt, () -> services.auditWithoutTransaction(id));
      case "nested" -> save(
          attempt.isolation(Connection.TRANSACTION_READ_COMMITTED), services::redeemAtSavepoint);
      case "separate-read" -> save(attempt, services::count);
      case "separate-call" -> save(attempt.withCalls(),
          () -> attempt.payload(id).callOnce("audit", long.class, () -> services.audit(id)));
      case "changing-call" -> save(attempt.withCalls(),
          () -> attempt.payload(id).call("charge", String.class, key -> {
            baskets.findById(id).orElseThrow().reserve();
            return key;
          }));
      case "flushing-call" -> save(attempt.withCalls(),
          () -> attempt.payload(id).call("charge", String.class, key -> {
            baskets.findById(id).orElseThrow().reserve();
            baskets.flush();
            return key;
          }));
      case "template-call" -> save(attempt.withCalls(),
          () -> attempt.payload(id).call("charge", int.class, key -> services.reserveWithSql(id)));
      case "unsaved" -> {
        baskets.findById(id).orElseThrow().reserve();
        yield save(attempt, () -> 0);
      }
      case "listener" -> {
        services.publish(id);
        yield "published";
      }
      case "duplicate" -> book(attempt, id);
      case "taken-seat" -> services.bookAndCharge(id);
      case "pooled" -> CompletableFuture.supplyAsync(() -> charge(Attempt.current())).join();
      case "older-thread" -> pool.submit(() -> charge(Attempt.current())).get();
      case "older-thread-step" -> pool.submit(services::redeemAsStep).get();
      case "scheduled" -> pool.submit(() -> Attempt.unrecorded(services::redeemAsStep)).get();
      case "still-recorded" -> Attempt.unrecorded(() -> Attempt.current() == attempt);
      case "denied" -> charge(attempt) + services.forbidden();
      case "three-steps" -> charge(attempt) + attempt.callOnce("mail", int.class, () -> 0)
          + save(attempt, () -> 0);
      case "one-step" -> save(attempt.withCalls(), () -> charge(attempt.payload(id)));
      default -> throw new IllegalArgumentException(name);
    };
  }

  /** Boot 4 reads JSON with Jackson 3, and Boot 3 with Jackson 2. */
  @PostMapping("/trials/tree")
  public Object tree(@RequestBody String body) throws Exception {
    boolean isNewer = ClassUtils.isPresent("tools.jackson.databind.JsonNode", null);
    String jackson = isNewer ? "tools.jackson.databind." : "com.fasterxml.jackson.databind.";
    Object mapper = Class.forName(jackson + "ObjectMapper").getConstructor().newInstance();
    Object tree = mapper.getClass().getMethod("readTree", String.class).invoke(mapper, body);
    return fetch(Class.forName(jackson + "JsonNode"), tree);
  }

  @PostMapping("/trials/callable")
  public Callable<String> callable() {
    return () -> charge(journal.begin());
  }

  @PostMapping("/trials/unbegun")
  public String unbegun() {
    return charge(Attempt.current());
  }

  @PostMapping("/trials/denied-before")
  @PreAuthorize("denyAll")
  public long deniedBefore(@RequestParam String id) {
    return services.audit(id);
  }

  @PostMapping("/trials/denied-inside")
  @PreAuthorize("permitAll")
  public String deniedInside(@RequestParam String id) {
    return services.audit(id) + services.forbidden();
  }

  @PostMapping("/trials/denied-after")
  @PreAuthorize("permitAll")
  @PostAuthorize("false")
  public long deniedAfter(@RequestParam String id) {
    return services.audit(id);
  }

  /** A prefix of one segment would match this. */
  @PostMapping("/{tenant}/payments")
  public long ofTenant(@RequestParam String id) {
    return services.audit(id);
  }

  private String redeemInTemplate() {
    return serializable.execute(status -> services.isolation());
  }

  private Object book(Attempt attempt, String id) throws Exception {
    charge(attempt);
    try {
      return save(attempt.finalOn(DuplicateKeyException.class), () -> services.takeSeatTwice(id));
    } catch (FinalException seatTaken) {
      return attempt.call("refund", String.class, key -> "refunded");
    }
  }

  private <T> T fetch(Class<T> type, Object response) {
    return journal.begin().call("fetch", type, key -> type.cast(response));
  }

  private static String charge(Attempt attempt) {
    return attempt.call("charge", String.class, key -> key);
  }

  private static Object save(Attempt attempt, Callable<?> work) throws Exception {
    return attempt.transaction("save", Object.class, connection -> work.call());
  }
}
