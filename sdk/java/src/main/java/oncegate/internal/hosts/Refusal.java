package oncegate.internal.hosts;

import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import oncegate.internal.core.Background;
import oncegate.internal.core.Header;

/** Why a request with a required journal does not reach the application. */
public enum Refusal {
  ROUTE("the route is not listed; add it to the JournalValve or to oncegate.journal.routes"),
  HEADER("the path has the journal's prefix, but no Idempotency-Journal header that allows it"
      + " has arrived; check the proxies and filters behind the gateway"),
  PREFIX("the path lacks the journal's prefix; a proxy behind the gateway must keep it");

  private final String explanation;

  Refusal(String reason) {
    explanation = "a request with a required journal is refused: " + reason;
  }

  public void send(HttpServletResponse response) throws IOException {
    Background.warnOnce(explanation);
    String marker = "refused; reason=\"" + name().toLowerCase(Locale.ROOT) + "\"";
    Headers headers = new Headers(Map.of(
        "content-type", List.of("text/plain; charset=utf-8"),
        Header.NAME, List.of(marker)));
    new Response(404, headers, (explanation + "\n").getBytes(UTF_8)).send(response);
  }
}
