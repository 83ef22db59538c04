package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import java.lang.System.Logger.Level;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import oncegate.OncegateException.Unavailable;
import oncegate.internal.core.Background;
import oncegate.internal.core.Json;

/** Makes the calls of the claims API. The prefix selects the middleware calls. */
record Protocol(
    Sender sender,
    String prefix,
    long timeout,
    long requestTimeout,
    Recovery recovery,
    InFlight inFlight) {
  static final long SECOND = Background.SECOND;
  private static final int REQUEST_MAX = 2 << 20;

  /** The body of a successful call, and when its request was sent, on both clocks. */
  record Decision(JsonNode body, long sent, long sentMillis) {
    boolean isGrant() {
      return body.path("state").asText().equals("claimed");
    }
  }

  Protocol batching() {
    Sender batching = sender instanceof HttpSender ? new BatchingSender(sender) : sender;
    return new Protocol(batching, prefix, timeout, requestTimeout, recovery, inFlight);
  }

  Protocol forMiddleware() {
    return new Protocol(sender, "/http", timeout, requestTimeout, recovery, inFlight);
  }

  Decision call(String path, Map<String, ?> body, long limit) {
    return call(path, Json.bytes(body), limit, new CompletableFuture<>());
  }

  /**
   * Resends a request unchanged until it is decided, the limit passes or it is cancelled. A try is
   * never aborted for a cancellation, because that could hide a grant.
   */
  Decision call(String path, byte[] body, long limit, CompletableFuture<?> cancelled) {
    if (body.length > REQUEST_MAX) {
      throw OncegateException.of(Reply.rejection(413, "body-too-large", "a call exceeds 2 MiB"));
    }
    long deadline = System.nanoTime() + limit;
    Unavailable failure = null;
    for (long backoff = SECOND / 20; true; backoff = Math.min(2 * backoff, SECOND)) {
      try {
        return send(path, body, Math.min(requestTimeout, deadline - System.nanoTime()));
      } catch (Unavailable error) {
        long left = deadline - System.nanoTime();
        // Prefer the server's explanation, and any cause to a try that the deadline cut short.
        if (failure == null || !error.code().isEmpty()
            || failure.code().isEmpty() && left > SECOND / 100) {
          failure = error;
        }
        long wait = ThreadLocalRandom.current().nextLong(backoff / 2, backoff);
        if (error.problem().path("status").asInt() == 429) {
          wait += error.retryAfter().toNanos();
        }
        if (wait >= left || Background.await(cancelled, wait)) {
          throw failure;
        }
      }
    }
  }

  /** Waits for the outcomes of runs and requests, and then for releases, within one limit. */
  void close() {
    long deadline = System.nanoTime() + 2 * requestTimeout;
    if (!inFlight.close(deadline)) {
      Background.LOG.log(
          Level.WARNING, "some runs or requests have not ended, so keys may become indeterminate");
    }
    drain(deadline - System.nanoTime());
    recovery.stop();
  }

  /** Gives unused claims a last chance to be released. */
  void drain(long limit) {
    try {
      recovery.await(null, limit);
    } catch (Unavailable error) {
      Background.LOG.log(Level.WARNING, "keys may become indeterminate", error);
    }
  }

  private Decision send(String path, byte[] body, long limit) {
    long sent = System.nanoTime();
    long sentMillis = System.currentTimeMillis();
    Reply reply = sender.send(prefix + path, body, limit);
    if (reply.status() >= 300) {
      throw OncegateException.of(reply);
    }
    return new Decision(reply.body(), sent, sentMillis);
  }
}
