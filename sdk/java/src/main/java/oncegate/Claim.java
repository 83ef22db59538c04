package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import oncegate.OncegateException.Unavailable;
import oncegate.Protocol.Decision;
import oncegate.internal.core.Background;
import oncegate.internal.core.Json;

/** Takes one key from its request until its work starts. A grant that is not used is released. */
final class Claim {
  private final Protocol protocol;
  private final Map<String, Object> content;
  private final String query;
  private final String tag;
  private final CompletableFuture<Void> cancelled = new CompletableFuture<>();

  private volatile List<Map<String, Object>> names;
  private CompletableFuture<Decision> acquisition;
  /** The attempt that is in flight, or that may have been granted unnoticed. */
  private Attempt unanswered;
  /** A lease whose work has not started. */
  private Lease unused;

  /** The response to a claim, and a lease if it is a grant. */
  record Claimed(JsonNode body, Lease lease) {}

  private record Attempt(
      Map<String, Object> name, byte[] body, CompletableFuture<Decision> reply) {}

  /**
   * Each name identifies the record; the next one applies if its key is malformed. The tag
   * distinguishes requests whose key is not part of the name.
   */
  Claim(
      Protocol protocol,
      List<Map<String, Object>> names,
      Map<String, Object> content,
      String query,
      String tag) {
    this.protocol = protocol;
    this.names = names;
    this.content = content;
    this.query = query;
    this.tag = tag;
  }

  /** Makes the client's {@code close} wait until the returned entry ends. */
  InFlight.Entry holdClient() {
    return protocol.inFlight().begin();
  }

  /** Starts to claim the key in the background. */
  void prefetch() {
    if (acquisition == null) {
      acquisition = Background.submit(this::acquire);
    }
  }

  /** Waits for the claim. If the result has a lease, the caller must start the work at once. */
  Claimed begin() {
    try {
      for (; !Thread.currentThread().isInterrupted(); acquisition = null) {
        prefetch();
        Decision decision = acquisition.get();
        Lease lease = decision.isGrant() ? start() : null;
        if (lease != null || !decision.isGrant()) {
          return new Claimed(decision.body(), lease);
        }
      }
    } catch (InterruptedException interrupt) {
      Thread.currentThread().interrupt();
    } catch (ExecutionException error) {
      throw error.getCause() instanceof RuntimeException cause
          ? cause
          : new IllegalStateException(error.getCause());
    } finally {
      cancel();
    }
    throw new Unavailable("the thread was interrupted before the work started");
  }

  /** Releases the key unless its work has started. Any thread can call this. */
  synchronized void cancel() {
    cancelled.complete(null);
    abandon();
  }

  private synchronized Lease start() {
    Lease lease = unused;
    if (lease == null || !lease.canStart()) {
      abandon();
      return null;
    }
    unused = null;
    return lease;
  }

  private Decision acquire() {
    long deadline = System.nanoTime() + protocol.timeout();
    while (deadline - System.nanoTime() > 0) {
      checkCancelled();
      protocol.recovery().await(key(names.get(0)), deadline - System.nanoTime());
      Attempt attempt = newAttempt();
      try {
        Decision decision = decide(query, attempt.body(), deadline - System.nanoTime());
        attempt.reply().complete(decision);
        if (accept(attempt, decision)) {
          return decision;
        }
      } catch (RuntimeException error) {
        attempt.reply().completeExceptionally(error);
        abandon();
        if (names.size() == 1 || !isMalformedKey(error)) {
          throw error;
        }
        names = names.subList(1, names.size());
      }
    }
    throw new Unavailable("every grant arrived too late to use; request a longer lease");
  }

  private synchronized Attempt newAttempt() {
    checkCancelled();
    Map<String, Object> request = Json.with(names.get(0), content);
    request.put("attempt", UUID.randomUUID().toString());
    unanswered = new Attempt(names.get(0), Json.bytes(request), new CompletableFuture<>());
    return unanswered;
  }

  /** Returns whether a decision can be used. */
  private synchronized boolean accept(Attempt attempt, Decision decision) {
    checkCancelled();
    unanswered = null;
    if (!decision.isGrant()) {
      return true;
    }
    unused = new Lease(protocol, key(attempt.name()), attempt.name(), decision);
    if (!unused.canStart()) {
      abandon();
    }
    return unused != null;
  }

  private Decision decide(String parameters, byte[] body, long limit) {
    try {
      return protocol.call(parameters.isEmpty() ? "" : "?" + parameters, body, limit, cancelled);
    } catch (OncegateException.Indeterminate error) {
      if (!error.problem().has("token")) {
        throw error;
      }
      // This attempt's own grant has expired.
      ObjectNode expired = error.problem().deepCopy();
      expired.put("state", "claimed").put("lease_expires_in_ms", 0);
      return new Decision(expired, System.nanoTime(), 0);
    }
  }

  private synchronized void abandon() {
    Attempt attempt = unanswered;
    if (attempt != null) {
      protocol.recovery().add(key(attempt.name()), attempt.body().length, () -> recover(attempt));
    }
    if (unused != null) {
      unused.abandon();
    }
    unanswered = null;
    unused = null;
  }

  /** Releases whatever an attempt was or will be granted. */
  private void recover(Attempt attempt) {
    Decision decision;
    try {
      decision = Background.join(attempt.reply());
    } catch (Unavailable unknown) {
      String parameters = query.isEmpty() ? "recover=true" : query + "&recover=true";
      decision = decide(parameters, attempt.body(), protocol.requestTimeout());
    } catch (OncegateException refused) {
      return;
    }
    if (decision.isGrant()) {
      Map<String, Object> proof = Lease.proof(attempt.name(), decision.body());
      protocol.call("/release", proof, protocol.requestTimeout());
    }
  }

  private void checkCancelled() {
    if (cancelled.isDone()) {
      throw new Unavailable("the claim was cancelled before the work started");
    }
  }

  private String key(Map<String, Object> name) {
    return new String(Json.bytes(name), UTF_8) + tag;
  }

  private static boolean isMalformedKey(RuntimeException error) {
    return error instanceof OncegateException refused && refused.code().equals("key-malformed");
  }
}
