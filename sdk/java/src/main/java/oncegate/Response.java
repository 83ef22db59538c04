package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Map;

/** A complete response that the filter sends instead of the application's. */
record Response(int status, Headers headers, byte[] body) {
  static final Response NOTHING_SENT = new Response(
      503,
      new Headers(Map.of("retry-after", List.of("1"), "idempotency-outcome", List.of("retryable"))),
      new byte[0]);

  static Response of(JsonNode response) {
    Headers headers = Headers.of(response.path("headers"));
    return new Response(response.path("status").asInt(), headers, Json.body(response));
  }

  /** Returns the server's response for a call that kept failing, or else a substitute. */
  static Response failure(OncegateException error, int status, String code, String executed) {
    Background.LOG.log(Level.WARNING, "responding with " + code + ": " + error.getMessage());
    if (error.problem().has("response")) {
      return of(error.problem().get("response"));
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

  void send(HttpServletResponse response) throws IOException {
    response.setStatus(status);
    headers.setOn(response);
    response.setContentLength(body.length);
    response.getOutputStream().write(body);
  }
}
