package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import oncegate.internal.core.Background;
import oncegate.internal.core.ErrorPolicy;
import oncegate.internal.core.Failures;
import oncegate.internal.core.Finish;
import oncegate.internal.core.Header;
import oncegate.internal.core.Json;
import oncegate.internal.hosts.Denial;
import oncegate.internal.hosts.Headers;
import oncegate.internal.hosts.HeldExchange;
import oncegate.internal.hosts.Response;

/** Runs the application under a grant, and withholds its response until that is durable. */
final class Execution extends HeldExchange {
  private final Lease lease;
  private final String key;
  /** Lets the client close, once the outcome is reported. */
  private final InFlight.Entry running;
  private final long started = System.nanoTime();
  private volatile boolean hasJournalFilter;

  Execution(
      Lease lease, HttpServletRequest request, HttpServletResponse client, InFlight.Entry running) {
    super(client);
    this.lease = lease;
    this.running = running;
    key = Objects.requireNonNullElse(request.getHeader("Idempotency-Key"), "in its content");
    lease.grant().slot().seal(); // A handler begins its attempt from the request.
    lease.grant().slot().disclaim();
  }

  Grant grant() {
    return lease.grant();
  }

  /** Notes that a JournalFilter marks the response from now on. */
  void handOver() {
    hasJournalFilter = true;
  }

  @Override
  protected boolean responded(int status, byte[] body) throws IOException {
    marker().ifPresent(marker -> client.setHeader(Header.NAME, marker));
    Map<String, Object> own = Headers.of(client).since(outer).describe(body);
    return deliver(Map.of("response", Json.with(own, Map.of("status", status))), status);
  }

  @Override
  protected boolean failed(Throwable error, boolean hasBegun) throws IOException {
    // After an attempt has begun, only its journal knows whether anything was sent.
    String marker = marker().orElse(null);
    if (!hasBegun && !hasAttempt() && ErrorPolicy.isNothingSent(error, started)) {
      Background.run(lease::release);
      running.end();
      replace(Response.NOTHING_SENT);
    } else {
      if (marker == null || !Failures.saysElsewhere(marker)) {
        Background.LOG.log(Level.ERROR, "a request failed, so its outcome is unknown", error);
      }
      boolean isUnfinished = marker != null && !marker.startsWith(Finish.COMPLETE);
      deliver(isUnfinished ? Map.of("journal", marker) : Map.of(), 0);
    }
    return true;
  }

  @Override
  public void dispatch(FilterChain chain, ServletRequest request, ServletResponse response)
      throws IOException, ServletException {
    running.enter();
    try {
      super.dispatch(chain, request, response);
    } finally {
      running.leave();
    }
  }

  @Override
  protected void failedAfterReport(Throwable error) {
    Background.LOG.log(Level.ERROR, "the request with the key " + key + " failed after its outcome"
        + " was reported; check that its writes were committed", error);
  }

  @Override
  protected boolean denied(Denial denial) throws IOException {
    Optional<String> marker = marker();
    boolean mayHaveEffects = !hasAttempt() && denial.mayFollowEffects();
    reset();
    marker.ifPresent(value -> client.setHeader(Header.NAME, value));
    if (!mayHaveEffects) {
      return !responded(denial.status(), new byte[0]);
    }
    // A 403 releases its key unless it is final, and a 401 always does.
    client.setHeader("Idempotency-Outcome", "final");
    return !responded(HttpServletResponse.SC_FORBIDDEN, new byte[0]);
  }

  /** Returns the server's response for a call that kept failing, or else a substitute. */
  static Response failure(OncegateException error, int status, String code, String executed) {
    Background.LOG.log(Level.WARNING, "responding with " + code + ": " + error.getMessage());
    if (error.problem().has("response")) {
      return Response.of(error.problem().get("response"));
    }
    Headers headers = new Headers(Map.of(
        "content-type", List.of("application/problem+json"),
        "retry-after", List.of("1"),
        "idempotency-problem", List.of(code + "; retryable=?1; executed=" + executed)));
    return new Response(status, headers, Json.bytes(Map.of(
        "status", status,
        "code", code,
        "detail", "the idempotency service is unavailable; retry with the same key",
        "retryable", true,
        "executed", executed)));
  }

  private boolean hasAttempt() {
    return marker().filter(marker -> !marker.equals(Finish.NOT_BEGUN)).isPresent();
  }

  private Optional<String> marker() {
    String given = client.getHeader(Header.NAME);
    boolean hasNoAttempt = given == null && !hasJournalFilter;
    return grant().journal().map(
        header -> hasNoAttempt && Header.isRequiredBy(header) ? Finish.NOT_BEGUN : given);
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
      replacement = failure(error, 504, "outcome-unknown", "unknown");
    } finally {
      lease.close();
      running.end();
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
