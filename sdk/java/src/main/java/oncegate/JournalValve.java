package oncegate;

import jakarta.servlet.ServletException;
import java.io.IOException;
import java.util.List;
import java.util.Optional;
import oncegate.internal.core.Ambient;
import oncegate.internal.core.Finish;
import oncegate.internal.core.Header;
import oncegate.internal.core.Header.Entry;
import oncegate.internal.core.Routes;
import oncegate.internal.hosts.Refusal;
import oncegate.internal.hosts.Tomcat;
import org.apache.catalina.Context;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.valves.ValveBase;

/**
 * Admits the requests of operations that keep a journal to Tomcat, and marks the responses that
 * precede the {@link JournalFilter}, which must be registered too.
 *
 * <p>Under {@code journal = "required"}, the gateway resends a request with a prefix before its
 * path, so that code without a journal cannot run it. Add this to the engine's valves. A filter
 * cannot remove the prefix, because Tomcat has chosen the authenticating filters by then.
 */
public final class JournalValve extends ValveBase {
  static {
    Wiring.install();
  }

  /** Null if the valve serves only {@code journal = "always"}. */
  private final Routes routes;

  /** Returns a valve for {@code journal = "always"}, which needs no list of routes. */
  public JournalValve() {
    this((Routes) null);
  }

  /** Takes the routes of {@code journal = "required"}, such as {@code "POST /orders/{id}/pay"}. */
  public JournalValve(List<String> routes) {
    this(Routes.parse(routes));
  }

  private JournalValve(Routes routes) {
    super(true);
    this.routes = routes;
    Ambient.noteWrapper();
  }

  @Override
  public void invoke(Request request, Response response) throws IOException, ServletException {
    // An asynchronous dispatch passes the valves again.
    if (request.getAttribute(JournalFilter.ADMISSION) != null || response.isError()) {
      getNext().invoke(request, response);
      return;
    }

    String header = JournalFilter.headerOf(request);
    Entry entry = Header.entryOf(header);
    String path = Tomcat.withoutPrefix(request);
    boolean isPrefixed = path != null;
    // Without routes, a later valve or the filter decides on the prefix.
    Optional<Refusal> refusal =
        routes == null ? Optional.empty() : check(header, entry, isPrefixed);

    if (refusal.isPresent()) {
      refusal.get().send(response);
    } else if (isPrefixed && routes != null) {
      admitPrefixed(request, response, path);
    } else if (!isPrefixed && isDeclared(entry, request)) {
      response.setHeader(Header.NAME, Finish.NOT_BEGUN);
      admit(request, response);
    } else {
      getNext().invoke(request, response);
    }
  }

  private static Optional<Refusal> check(String header, Entry entry, boolean isPrefixed) {
    boolean lacksEntry = entry == Entry.ABSENT && Header.isRequiredBy(header);
    if (!lacksEntry && isPrefixed == entry.needsPrefix()) {
      return Optional.empty();
    }
    return Optional.of(isPrefixed ? Refusal.HEADER : Refusal.PREFIX);
  }

  /** Returns whether the handler of an ordinary path is said to keep a journal. */
  private boolean isDeclared(Entry entry, Request request) {
    return entry == Entry.ALWAYS || entry == Entry.ORDINARY && isListed(request);
  }

  private boolean isListed(Request request) {
    String context = Tomcat.contextPath(request);
    return routes != null && routes.matches(request.getMethod(), request.getRequestURI(), context);
  }

  private void admitPrefixed(Request request, Response response, String path)
      throws IOException, ServletException {
    response.setHeader(Header.NAME, Finish.NOT_BEGUN);
    if (!Tomcat.mapAgain(request, response, path)) {
      return;
    }

    // A context's valve must not lead into another context, past that one's authenticator.
    boolean hasLeft = getContainer() instanceof Context own && own != request.getContext();
    if (hasLeft || !isListed(request)) {
      Refusal.ROUTE.send(response);
    } else {
      admit(request, response);
    }
  }

  /** No attempt can begin before the JournalFilter, which then takes over the marking. */
  private void admit(Request request, Response response) throws IOException, ServletException {
    Runnable unmark =
        () -> response.getCoyoteResponse().getMimeHeaders().removeHeader(Header.NAME);
    request.setAttribute(JournalFilter.ADMISSION, unmark);
    Ambient.noteJournal();
    Runnable unbind = Ambient.bind(Ambient.OUT_OF_REACH);
    try {
      getNext().invoke(request, response);
    } finally {
      unbind.run();
    }
  }
}
