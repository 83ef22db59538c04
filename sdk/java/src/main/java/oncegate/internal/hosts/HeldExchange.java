package oncegate.internal.hosts;

import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.util.Objects;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import oncegate.internal.core.Background;
import oncegate.internal.core.Host;
import oncegate.internal.core.Platform;

/** Runs the application, also asynchronously, and reports how it ended before anything is sent. */
public abstract class HeldExchange implements AsyncListener {
  protected final HttpServletResponse client;
  /** The headers of earlier filters. */
  protected final Headers outer;

  private final HeldResponse held;
  private final AtomicBoolean isReported = new AtomicBoolean();
  private volatile AsyncContext async;
  /** How often the application has started asynchronous processing. */
  private volatile int suspensions;

  protected HeldExchange(HttpServletResponse client) {
    this.client = client;
    outer = Headers.outer(client);
    held = new HeldResponse(client, this);
    // If the container ends the response without the filter, it must not look like a success.
    client.setStatus(HttpServletResponse.SC_INTERNAL_SERVER_ERROR);
  }

  /** Takes the response as far as it is written. Returns whether its body goes to the client. */
  protected abstract boolean responded(int status, byte[] body) throws IOException;

  /** Takes a failure instead of a response. Returns false to leave it to the container. */
  protected abstract boolean failed(Throwable error, boolean hasBegun) throws IOException;

  /** Takes a denial. Returns false to leave the response to the filter that translates it. */
  protected abstract boolean denied(Denial denial) throws IOException;

  /** Takes an exception that the application has thrown when it could no longer count. */
  protected void failedAfterReport(Throwable error) {}

  AsyncContext async() {
    return async;
  }

  public void start(FilterChain chain, HttpServletRequest request)
      throws IOException, ServletException {
    dispatch(chain, new WatchedRequest(request), held);
  }

  public void dispatch(FilterChain chain, ServletRequest request, ServletResponse response)
      throws IOException, ServletException {
    int before = suspensions;
    try {
      chain.doFilter(request, response);
      // After the report, the response is on its way, and the client may really have left.
      if (!isReported.get()) {
        SwallowedException.rethrow(request, held);
      }
    } catch (IOException | ServletException | RuntimeException | Error error) {
      // An IOException then usually means that the client has left during a large response.
      if (isReported.get() && !(error instanceof IOException)) {
        failedAfterReport(error);
      }
      boolean hasFailed = Host.countsAsFailure(Platform.host().failed(error))
          || held.isCommitted() || suspensions != before;
      boolean isHandled =
          hasFailed ? fail(error) : deny(Denial.of(error, (HttpServletRequest) request));
      // The container must abort a response that has begun, and clean up after async processing.
      if (!isHandled || error instanceof Error || suspensions != before) {
        throw error;
      }
      return;
    }
    if (suspensions == before) {
      held.end();
    }
  }

  boolean report(int status, byte[] body) throws IOException {
    return !isReported.getAndSet(true) && responded(status, body);
  }

  /** Returns false if the container has already responded, after an error that it saw first. */
  protected boolean reset() {
    if (client.isCommitted()) {
      return false;
    }
    outer.replaceAll(client);
    return true;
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

  private boolean deny(Denial denial) throws IOException {
    held.discard();
    return !isReported.getAndSet(true) && denied(denial);
  }

  /** Returns false if the container must handle the error. */
  private boolean fail(Throwable error) throws IOException {
    boolean hasBegun = held.isCommitted();
    if (isReported.getAndSet(true)) {
      return false;
    }
    held.discard();
    return failed(error, hasBegun);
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

  /** Makes asynchronous processing use the held response. */
  private final class WatchedRequest extends HttpServletRequestWrapper {
    WatchedRequest(HttpServletRequest request) {
      super(request);
    }

    @Override
    public AsyncContext startAsync() {
      return startAsync(this, held);
    }

    @Override
    public AsyncContext startAsync(ServletRequest request, ServletResponse response) {
      return watch(super.startAsync(request, response));
    }

    @Override
    public AsyncContext getAsyncContext() {
      return async == null ? super.getAsyncContext() : async;
    }
  }
}
