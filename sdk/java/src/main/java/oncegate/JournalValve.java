package oncegate;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import jakarta.servlet.ServletException;
import java.io.IOException;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.apache.catalina.AccessLog;
import org.apache.catalina.Engine;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.valves.RemoteIpValve;
import org.apache.catalina.valves.ValveBase;

/**
 * Admits the requests of operations with {@code journal = "required"} to Tomcat. The gateway sends
 * them with a prefix before the path, so that code without a journal cannot run them.
 *
 * <p>Add this as the first valve of the engine, and register a {@link JournalFilter} too. A filter
 * cannot remove the prefix, because Tomcat has chosen the authenticating filters by then.
 */
public final class JournalValve extends ValveBase {
  private static final String PREFIX = "/.oncegate/journal/v1/required/attempt/of";

  private final Routes routes;

  /** Takes the routes whose handlers keep a journal, such as {@code "POST /orders/{id}/pay"}. */
  public JournalValve(List<String> routes) {
    super(true);
    this.routes = Routes.parse(routes);
  }

  @Override
  public void invoke(Request request, Response response) throws IOException, ServletException {
    // An asynchronous dispatch passes the valves again.
    if (request.getAttribute(JournalFilter.ADMISSION) != null || response.isError()) {
      getNext().invoke(request, response);
      return;
    }

    String path = withoutPrefix(request);
    boolean isRequired = JournalHeader.isRequiredBy(JournalFilter.headerOf(request));
    if (path == null && !isRequired) {
      getNext().invoke(request, response);
    } else if (path == null) {
      Refusal.PREFIX.send(response);
    } else if (!isFirst()) {
      Refusal.POSITION.send(response);
    } else if (!isRequired) {
      Refusal.HEADER.send(response);
    } else {
      admit(request, response, path);
    }
  }

  private void admit(Request request, Response response, String path)
      throws IOException, ServletException {
    // No attempt can begin before the JournalFilter, which then takes over the marking.
    response.setHeader(JournalHeader.NAME, Attempt.NOT_BEGUN);
    if (!mapAgain(request, response, path)) {
      return;
    }
    if (!routes.matches(request.getMethod(), path, contextPath(request))) {
      Refusal.ROUTE.send(response);
      return;
    }

    Runnable unmark =
        () -> response.getCoyoteResponse().getMimeHeaders().removeHeader(JournalHeader.NAME);
    request.setAttribute(JournalFilter.ADMISSION, unmark);
    Ambient.noteJournal();
    Runnable unbind = Ambient.bind(Ambient.OUT_OF_REACH);
    try {
      getNext().invoke(request, response);
    } finally {
      unbind.run();
    }
  }

  /** Returns null if the path has no prefix. */
  private static String withoutPrefix(Request request) {
    String path = Objects.toString(request.getRequestURI(), "");
    int start = path.indexOf(PREFIX + "/");
    if (start < 0 || start > 0 && !path.substring(0, start).equals(contextPath(request))) {
      return null;
    }
    return path.substring(0, start) + path.substring(start + PREFIX.length());
  }

  private static String contextPath(Request request) {
    return request.getContext() == null ? "" : request.getContext().getEncodedPath();
  }

  /** Only valves that are known to decide nothing by the path may come earlier. */
  private boolean isFirst() {
    return getContainer() instanceof Engine engine && Stream.of(engine.getPipeline().getValves())
        .takeWhile(valve -> valve != this)
        .allMatch(valve -> valve instanceof AccessLog || valve instanceof RemoteIpValve);
  }

  /** Returns false if Tomcat has responded instead, as it does with a redirect. */
  private static boolean mapAgain(Request request, Response response, String path)
      throws ServletException {
    // Tomcat decodes and normalizes a path only if it gets bytes, as it does from the network.
    byte[] bytes = path.getBytes(ISO_8859_1);
    org.apache.coyote.Request raw = request.getCoyoteRequest();
    raw.requestURI().setBytes(bytes, 0, bytes.length);
    raw.decodedURI().recycle();
    request.getMappingData().recycle();
    try {
      return request.getConnector().getProtocolHandler().getAdapter()
          .prepare(raw, response.getCoyoteResponse());
    } catch (Exception error) {
      throw new ServletException("the request could not be mapped without its prefix", error);
    }
  }
}
