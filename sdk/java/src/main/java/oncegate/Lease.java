package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import java.lang.System.Logger.Level;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import oncegate.OncegateException.Unavailable;
import oncegate.Protocol.Decision;
import oncegate.internal.core.Background;
import oncegate.internal.core.Failure;
import oncegate.internal.core.Json;

/** Renews a grant until it is closed, and makes its holder's calls. */
final class Lease {
  /** The end of a lease is not used: twice the cluster's clock skew limit, plus a short pause. */
  private static final long MARGIN_MILLIS = 1250;
  private static final ScheduledExecutorService TIMER = Background.scheduler(1);

  private final Protocol protocol;
  private final String key;
  private final Map<String, Object> proof;
  private final JsonNode granted;
  private final Grant grant;
  private volatile Decision latest;
  private Future<?> renewal;
  private boolean isClosed;

  Lease(Protocol protocol, String key, Map<String, Object> name, Decision decision) {
    this.protocol = protocol;
    this.key = key;
    latest = decision;
    granted = decision.body();
    proof = proof(name, granted);
    int attemptNo = granted.path("attempt_no").asInt();
    String journal = granted.path("journal").textValue();
    grant = new Grant(granted.path("fence").asLong(), attemptNo, journal, validUntil());
    scheduleRenewal();
  }

  /** Returns the members that identify a grant in later calls. */
  static Map<String, Object> proof(Map<String, Object> name, JsonNode granted) {
    if (granted.has("handle")) {
      return Map.of("handle", granted.get("handle"));
    }
    return Json.with(name, Map.of("fence", granted.path("fence"), "token", granted.path("token")));
  }

  Grant grant() {
    return grant;
  }

  /**
   * Also reads the wall clock, because the monotonic one stops while the machine is suspended.
   * Only starting depends on it, so a clock step never interrupts work.
   */
  boolean canStart() {
    Decision last = latest;
    return !grant.isLeaseLost() && System.currentTimeMillis() < last.sentMillis() + usable(last);
  }

  JsonNode complete(Map<String, ?> outcome) {
    return protocol.call("/complete", Json.with(marked(200), outcome), protocol.timeout()).body();
  }

  /** Finishes a worker's attempt, if it began one. Returns why its outcome is unknown, if it is. */
  Optional<Failure> finishAttempt(int status) {
    grant.slot().finish(status);
    return grant.slot().seal().map(it -> it.progress.failure());
  }

  void reportUnknown() {
    close();
    try {
      protocol.call("/unknown", marked(500), protocol.timeout());
    } catch (OncegateException error) {
      if (!(error instanceof OncegateException.LeaseLost)) {
        Background.LOG.log(Level.WARNING, "an unknown outcome was not reported", error);
      }
    }
  }

  /** Starts to release a grant that has had no effect. */
  void abandon() {
    close();
    protocol.recovery()
        .add(key, 0, () -> protocol.call("/release", proof, protocol.requestTimeout()));
  }

  /** Abandons the grant and waits until the key is free. */
  void release() {
    abandon();
    try {
      protocol.recovery().await(key, protocol.timeout());
    } catch (Unavailable error) {
      Background.LOG.log(Level.WARNING, "the release continues in the background", error);
    }
  }

  synchronized void close() {
    isClosed = true;
    renewal.cancel(false);
    grant.end();
  }

  /** Returns the proof, with the marker of a worker's attempt. */
  private Map<String, Object> marked(int status) {
    Optional<String> marker = grant.slot().finish(status);
    return marker.map(it -> Json.with(proof, Map.of("journal", it))).orElse(proof);
  }

  private synchronized void scheduleRenewal() {
    if (!isClosed) {
      long interval = Math.max((validUntil() - System.nanoTime()) / 3, Protocol.SECOND / 10);
      Runnable start = () -> Background.CALLS.execute(() -> renew(interval));
      renewal = TIMER.schedule(start, interval, TimeUnit.NANOSECONDS);
    }
  }

  private void renew(long interval) {
    Map<String, String> length = Map.of("lease", granted.path("lease_ms").asLong() + "ms");
    try {
      // The short limit leaves time to try another endpoint.
      long limit = Math.max(interval, Protocol.SECOND);
      latest = protocol.call("/renew", Json.with(proof, length), limit);
      grant.extend(validUntil());
    } catch (OncegateException error) {
      if (!(error instanceof Unavailable)) {
        close();
      }
    }
    scheduleRenewal();
  }

  private long validUntil() {
    Decision last = latest;
    return last.sent() + TimeUnit.MILLISECONDS.toNanos(usable(last));
  }

  private static long usable(Decision decision) {
    return decision.body().path("lease_expires_in_ms").asLong() - MARGIN_MILLIS;
  }
}
