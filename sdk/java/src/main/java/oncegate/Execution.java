package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.Map;

/** Runs the application under a grant, and withholds its response until that is durable. */
final class Execution extends HeldExchange {
  private final Lease lease;
  private final long started = System.nanoTime();

  Execution(Lease lease, HttpServletResponse client) {
    super(client);
    this.lease = lease;
    lease.grant().slot().seal(); // A handler begins its attempt from the request.
  }

  Grant grant() {
    return lease.grant();
  }

  @Override
  boolean responded(int status, byte[] body) throws IOException {
    Map<String, Object> own = Headers.of(client).since(outer).describe(body);
    return deliver(Map.of("response", Json.with(own, Map.of("status", status))), status);
  }

  @Override
  boolean failed(Throwable error, boolean hasBegun) throws IOException {
    // After an attempt has begun, only its journal knows whether anything was sent.
    String marker = grant().journal().isEmpty() ? null : client.getHeader(JournalHeader.NAME);
    if (!hasBegun && marker == null && ErrorPolicy.isNothingSent(error, started)) {
      Background.run(lease::release);
      replace(Response.NOTHING_SENT);
    } else {
      Background.LOG.log(Level.ERROR, "a request failed, so its outcome is unknown", error);
      boolean isUnfinished = marker != null && !marker.startsWith(Attempt.COMPLETE);
      deliver(isUnfinished ? Map.of("journal", marker) : Map.of(), 0);
    }
    return true;
  }

  /** Completes the key, and sends the application's status and headers or a replacement. */
  private boolean deliver(Map<String, ?> outcome, int status) throws IOException {
    Response replacement;
    try {
      JsonNode decision = Background.join(Background.submit(() -> lease.complete(outcome)));
      if (!decision.has("response")) {
        boolean isOpen = reset();
        client.setStatus(status);
        Headers.of(decision.path("headers")).setOn(client);
        return isOpen;
      }
      replacement = Response.of(decision.get("response"));
    } catch (OncegateException error) {
      replacement = Response.failure(error, 504, "outcome-unknown", "unknown");
    } finally {
      lease.close();
    }
    replace(replacement);
    return false;
  }

  private void replace(Response response) throws IOException {
    if (reset()) {
      response.send(client);
      client.flushBuffer();
    }
  }
}
