package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.URLEncoder;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;
import oncegate.Claim.Claimed;
import oncegate.OncegateException.Unavailable;
import oncegate.internal.core.Ambient;
import oncegate.internal.core.AttemptSlot;
import oncegate.internal.core.Background;
import oncegate.internal.core.ErrorPolicy;
import oncegate.internal.core.Header;
import oncegate.internal.core.Json;
import oncegate.internal.core.Keys;
import oncegate.internal.core.Platform;
import oncegate.internal.core.Routes;
import oncegate.internal.hosts.Headers;
import oncegate.internal.hosts.Response;

/**
 * Executes POST and PATCH requests once per caller and idempotency key. The server applies the
 * gateway's rules, and the filter relays its decisions. Register it after authentication, with
 * async support, for the REQUEST and ASYNC dispatcher types.
 */
public final class IdempotencyFilter implements Filter {
  private static final String EXECUTION = Execution.class.getName();
  private static final String FILTERED = IdempotencyFilter.class.getName();

  private final Protocol protocol;
  private final Function<HttpServletRequest, ?> caller;
  private final boolean ignoresCase;
  /** Null unless the handlers declare a journal. */
  private final Declaration declaration;

  private record Declaration(Journal journal, Routes routes) {}

  /**
   * The caller function returns the authenticated user's stable ID (a string, an integer or a
   * UUID), or null for an anonymous request. Replays do not reach the application, so it must rely
   * only on verified credentials.
   */
  public IdempotencyFilter(OncegateClient client, Function<HttpServletRequest, ?> caller) {
    this(client.protocol().forMiddleware(), Objects.requireNonNull(caller, "caller"), false, null);
  }

  private IdempotencyFilter(
      Protocol protocol,
      Function<HttpServletRequest, ?> caller,
      boolean ignoresCase,
      Declaration declaration) {
    this.protocol = protocol;
    this.caller = caller;
    this.ignoresCase = ignoresCase;
    this.declaration = declaration;
  }

  /** Returns a filter for an application that gives /Orders to the handler of /orders. */
  public IdempotencyFilter ignoringCase() {
    return new IdempotencyFilter(protocol, caller, true, declaration);
  }

  /**
   * Returns a filter that declares the journal of routes such as {@code "POST /payments"}, as
   * {@code journal = "required"} demands. Register a {@link JournalFilter} after it.
   */
  public IdempotencyFilter journal(Journal journal, List<String> routes) {
    Declaration declared =
        new Declaration(Objects.requireNonNull(journal, "journal"), Routes.parse(routes));
    return new IdempotencyFilter(protocol, caller, ignoresCase, declared);
  }

  /** Returns the grant of a protected request. */
  public static Optional<Grant> grant(ServletRequest request) {
    return execution(request).map(Execution::grant);
  }

  static Optional<Execution> execution(ServletRequest request) {
    return Optional.ofNullable((Execution) request.getAttribute(EXECUTION));
  }

  @Override
  public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    Execution execution = (Execution) request.getAttribute(EXECUTION);
    DispatcherType type = request.getDispatcherType();
    if (execution != null && type == DispatcherType.ASYNC) {
      execution.dispatch(chain, request, response);
    } else if (request.getAttribute(FILTERED) == null && type != DispatcherType.ERROR) {
      request.setAttribute(FILTERED, true);
      // An earlier JournalFilter has read a header that the client may have forged.
      request.removeAttribute(JournalFilter.STATE);
      if (request.getAttribute(AttemptSlot.ATTRIBUTE) instanceof AttemptSlot earlier) {
        earlier.disclaim();
        request.removeAttribute(AttemptSlot.ATTRIBUTE);
      }
      Runnable unbind = Ambient.bind(Ambient.OUT_OF_REACH);
      try {
        filter((HttpServletRequest) request, (HttpServletResponse) response, chain);
      } finally {
        unbind.run();
      }
    } else {
      chain.doFilter(request, response);
    }
  }

  private void filter(HttpServletRequest original, HttpServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    String method = original.getMethod();
    if (method.equals("POST") || method.equals("PATCH")) {
      protect(new BufferedRequest(original, response), response, chain);
      return;
    }
    boolean isKeyed = original.getHeader("Idempotency-Key") != null
        || original.getHeader("X-Idempotency-Key") != null;
    if (Set.of("PUT", "DELETE").contains(method) && isKeyed) {
      response.setHeader("Idempotency-Status", "ignored");
    }
    chain.doFilter(new GrantHeadersRequest(original), response);
  }

  private void protect(BufferedRequest request, HttpServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    Claim claim = claim(request);
    InFlight.Entry running = null;
    Claimed claimed = null;
    try {
      running = claim.holdClient();
      claimed = checkPlace(claim.begin());
    } catch (Unavailable error) {
      Execution.failure(error, 503, "shard-unavailable", "no").send(response);
      return;
    } finally {
      if (running != null && (claimed == null || claimed.lease() == null)) {
        running.end(); // There is no outcome to report.
        running.leave();
      }
    }
    Headers added = Headers.of(claimed.body().path("headers"));
    if (claimed.body().hasNonNull("journal")) {
      List<String> journal = List.of(claimed.body().get("journal").asText());
      request.setHeaders(new Headers(Map.of(Header.NAME, journal)));
    }
    if (claimed.lease() != null) {
      Execution execution = new Execution(claimed.lease(), request, response, running);
      request.setAttribute(EXECUTION, execution);
      request.setAttribute(InFlight.ATTRIBUTE, running);
      request.setHeaders(added);
      execution.start(chain, request);
    } else if (claimed.body().has("response")) {
      Response.of(claimed.body().get("response")).send(response);
    } else {
      added.setOn(response);
      pass(request, response, chain);
    }
  }

  /** Only the claim shows whether a request is protected, so a refusal releases its key. */
  private static Claimed checkPlace(Claimed claimed) throws ServletException {
    if (claimed.lease() != null && Platform.host().mayRollBack()) {
      Background.run(claimed.lease()::release);
      throw new ServletException("IdempotencyFilter runs inside a transaction, whose rollback would"
          + " undo the handler's writes but keep its response; begin the transaction inside it");
    }
    return claimed;
  }

  private static void pass(BufferedRequest request, HttpServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    Headers outer = Headers.outer(response);
    long started = System.nanoTime();
    try {
      chain.doFilter(request, response);
    } catch (ServletException | RuntimeException error) {
      if (response.isCommitted() || !ErrorPolicy.isNothingSent(error, started)) {
        throw error;
      }
      outer.replaceAll(response);
      Response.NOTHING_SENT.send(response);
    }
  }

  private Claim claim(BufferedRequest request) {
    Object user = caller.apply(request);
    String query = request.getQueryString();
    Map<String, Object> name = Map.of(
        "caller", user == null ? "" : Keys.text(user),
        "method", request.getMethod(),
        "target", request.getRequestURI() + (query == null ? "" : "?" + query));
    // JAX-RS and mappings such as /orders/* always ignore a trailing slash.
    String routing = "ignore_trailing_slash=true&ignore_case=" + ignoresCase;
    String path = routedPath(request);
    if (!path.equals(request.getRequestURI())) {
      routing += "&path=" + URLEncoder.encode(path, UTF_8);
    }
    String key = request.getHeader("Idempotency-Key");
    String tag = key == null ? Keys.digest(request.peeked()) : key;
    // The cluster needs the headers as they were sent, to recognize a gateway in front.
    Headers sent = Headers.of((HttpServletRequest) request.getRequest());
    if (!sent.values().containsKey("host") && !request.getProtocol().startsWith("HTTP/1")) {
      // Sent apart from the headers, so that the server also looks for a record without a host.
      routing += "&authority=" + URLEncoder.encode(request.getServerName(), UTF_8);
    }
    Map<String, Object> content = sent.describe(request.peeked());
    if (declaration != null && declaration.routes()
        .matches(request.getMethod(), request.getRequestURI(), request.getContextPath())) {
      content = Json.with(content, declaration.journal().store.declaration());
    }
    return new Claim(protocol, List.of(name), content, routing, tag);
  }

  /** The container maps a path without its context path, path parameters and needless escapes. */
  private static String routedPath(HttpServletRequest request) {
    String decoded = request.getServletPath() + Objects.toString(request.getPathInfo(), "");
    StringBuilder path = new StringBuilder(decoded.isEmpty() ? "/" : "");
    for (byte it : decoded.getBytes(UTF_8)) {
      boolean isPlain = Character.isLetterOrDigit(it) || "/-._~!$&'()*+,;=:@".indexOf(it) >= 0;
      path.append(isPlain ? String.valueOf((char) it) : String.format("%%%02X", it));
    }
    return path.toString();
  }
}
