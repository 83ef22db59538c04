package oncegate;

import com.fasterxml.jackson.databind.JsonNode;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;

/** Runs the application under a grant, and withholds its response until that is durable. */
final class Execution implements AsyncListener {
  private final Lease lease;
  private final HttpServletResponse client;
  private final Headers outer;
  private final HeldResponse held;
  private final long started = System.nanoTime();
  private final AtomicBoolean isReported = new AtomicBoolean();
  private volatile AsyncContext async;
  /** How often the application has started asynchronous processing. */
  private volatile int suspensions;

  Execution(Lease lease, HttpServletResponse client) {
    this.lease = lease;
    this.client = client;
    outer = Headers.of(client);
    held = new HeldResponse(client, this);
    // If the container ends the response without the filter, it must not look like a success.
    client.setStatus(HttpServletResponse.SC_INTERNAL_SERVER_ERROR);
  }

  static boolean isNothingSent(Throwable error, long started) {
    return ErrorPolicy.NONE.classify(error, started) instanceof NothingSentException;
  }

  Grant grant() {
    return lease.grant();
  }

  AsyncContext async() {
    return async;
  }

  void start(FilterChain chain, BufferedRequest request) throws IOException, ServletException {
    request.hold(held, this::watch);
    dispatch(chain, request, held);
  }

  void dispatch(FilterChain chain, ServletRequest request, ServletResponse response)
      throws IOException, ServletException {
    int before = suspensions;
    try {
      chain.doFilter(request, response);
    } catch (IOException | ServletException | RuntimeException | Error error) {
      // The container must abort a response that has begun, and clean up after async processing.
      if (!fail(error) || error instanceof Error || suspensions != before) {
        throw error;
      }
      return;
    }
    if (suspensions == before) {
      held.end();
    }
  }

  /** Reports the response as far as it is written. Returns whether it goes to the client. */
  boolean report(int status, byte[] body) throws IOException {
    if (isReported.getAndSet(true)) {
      return false;
    }
    Map<String, Object> own = Headers.of(client).since(outer).describe(body);
    return deliver(Map.of("response", Json.with(own, Map.of("status", status))), status);
  }

  @Override
  public void onComplete(AsyncEvent event) throws IOException {
    held.end();
  }

  /** The work may still be running, whatever the application responds now. */
  @Override
  public void onTimeout(AsyncEvent event) throws IOException {
    fail(new TimeoutException("asynchronous processing timed out"));
  }

  @Override
  public void onError(AsyncEvent event) throws IOException {
    fail(Objects.requireNonNullElseGet(event.getThrowable(), IOException::new));
  }

  @Override
  public void onStartAsync(AsyncEvent event) {
    // The container drops its listeners, and watch adds this one again.
  }

  /** Returns false if the outcome was already reported. */
  private boolean fail(Throwable error) throws IOException {
    boolean hasBegun = held.isCommitted();
    if (isReported.getAndSet(true)) {
      return false;
    }
    held.discard();
    if (!hasBegun && isNothingSent(error, started)) {
      Background.run(lease::release);
      replace(Response.NOTHING_SENT);
    } else {
      Background.LOG.log(Level.ERROR, "a request failed, so its outcome is unknown", error);
      deliver(Map.of(), 0);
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

  /** Returns false if the container has already responded, after an error that it saw first. */
  private boolean reset() {
    if (client.isCommitted()) {
      return false;
    }
    outer.replaceAll(client);
    return true;
  }

  /** Returns a context that reports the response before it completes. */
  private AsyncContext watch(AsyncContext context) {
    context.addListener(this);
    suspensions++;
    InvocationHandler handler = (proxy, method, arguments) -> {
      try {
        if (method.getName().equals("complete")) {
          held.end();
        }
      } catch (IOException clientHasLeft) {
        Background.LOG.log(Level.DEBUG, "a response was not delivered", clientHasLeft);
      }
      try {
        return method.invoke(context, arguments);
      } catch (InvocationTargetException error) {
        throw error.getCause();
      }
    };
    Class<?>[] types = {AsyncContext.class};
    async = (AsyncContext) Proxy.newProxyInstance(types[0].getClassLoader(), types, handler);
    return async;
  }
}
