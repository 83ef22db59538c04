import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.FilterChain;
import jakarta.servlet.MultipartConfigElement;
import jakarta.servlet.ServletContext;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.function.Consumer;
import oncegate.IdempotencyFilter;
import oncegate.OncegateClient;
import org.apache.catalina.Context;
import org.apache.catalina.Valve;
import org.apache.catalina.startup.Tomcat;

/** The driver's web application, on Tomcat. The path selects which servlet features it uses. */
@SuppressWarnings("serial")
final class Application extends HttpServlet {
  static void serve(OncegateClient client, String contextPath) throws Exception {
    Tomcat tomcat = start(contextPath, context -> register(client, context));
    Driver.emit(Map.of("port", tomcat.getConnector().getLocalPort()));
    tomcat.getServer().await();
  }

  static Tomcat start(String contextPath, Consumer<ServletContext> register, Valve... valves)
      throws Exception {
    Tomcat tomcat = new Tomcat();
    tomcat.setSilent(true);
    tomcat.setBaseDir("tomcat");
    tomcat.setPort(Integer.parseInt(System.getenv().getOrDefault("PORT", "0")));
    List.of(valves).forEach(tomcat.getEngine().getPipeline()::addValve);
    tomcat.getConnector().setProperty("address", "127.0.0.1");
    Context context = tomcat.addContext(contextPath, null);
    context.addServletContainerInitializer((classes, it) -> register.accept(it), null);
    tomcat.start();
    return tomcat;
  }

  private static void register(OncegateClient client, ServletContext context) {
    var outer = context.addFilter("outer", Application::outerFilter);
    outer.setAsyncSupported(true);
    outer.addMappingForUrlPatterns(null, true, "/form/parsed", "/consumed", "/outer");

    context.addFilter("forms", new OtherForms())
        .addMappingForUrlPatterns(null, true, "/form/spring", "/form/jetty");

    var filter = context.addFilter("idempotency", new IdempotencyFilter(client, request -> {
      String user = request.getHeader("Authorization");
      return "Bearer bob".equals(user) ? (Object) 0 : user; // IDs can be integers.
    }));
    filter.setAsyncSupported(true);
    filter.addMappingForUrlPatterns(null, true, "/*");
    // Leaves out /async/unmapped.
    filter.addMappingForUrlPatterns(EnumSet.of(DispatcherType.ASYNC), true, "/async/dispatch");

    var servlet = context.addServlet("application", new Application());
    servlet.setAsyncSupported(true);
    servlet.setMultipartConfig(new MultipartConfigElement(""));
    servlet.addMapping("/");
  }

  private static void outerFilter(
      ServletRequest request, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    ((HttpServletResponse) response).setHeader("Vary", UUID.randomUUID().toString());
    if (((HttpServletRequest) request).getServletPath().equals("/consumed")) {
      request.getInputStream().readAllBytes();
    }
    request.getParameter("csrf");
    chain.doFilter(request, response);
  }

  @Override
  protected void service(HttpServletRequest request, HttpServletResponse response)
      throws IOException, ServletException {
    String path = request.getServletPath();
    if (path.equals("/forward")) {
      request.getRequestDispatcher("/writer").forward(request, response);
    } else if (path.startsWith("/async/") && request.getDispatcherType() != DispatcherType.ASYNC) {
      AsyncContext async = request.startAsync();
      async.setTimeout(path.equals("/async/timeout") ? 1 : 0);
      if (path.equals("/async/complete")) {
        async.start(() -> complete(async));
      } else if (!path.equals("/async/timeout")) {
        async.start(async::dispatch);
      }
    } else {
      handle(request, response);
    }
  }

  private static void complete(AsyncContext async) {
    try {
      handle((HttpServletRequest) async.getRequest(), (HttpServletResponse) async.getResponse());
      async.complete();
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  private static void handle(HttpServletRequest request, HttpServletResponse response)
      throws IOException {
    String path = request.getServletPath();
    String fence = request.getHeader("Idempotency-Fence");
    if (fence != null && Long.parseLong(fence) != IdempotencyFilter.grant(request).get().fence()) {
      throw new IllegalStateException("the header is not the grant's fence");
    }
    String body = path.startsWith("/form")
        ? request.getParameter("amount")
        : new String(request.getInputStream().readAllBytes(), UTF_8);
    Driver.emit(Map.of("body", body, "fenced", fence != null));
    JsonNode reply = (JsonNode) Driver.act(Driver.read());
    String text = reply.get(2).asText();
    response.setStatus(reply.get(0).asInt());
    reply.get(1).forEach(line -> response.addHeader(line.get(0).asText(), line.get(1).asText()));
    switch (path) {
      case "/writer" -> response.getWriter().print(text);
      case "/redirect" -> response.sendRedirect(text);
      case "/error" -> response.sendError(reply.get(0).asInt(), text);
      default -> {
        for (int at = 0; at < text.length(); at += 65536) {
          String chunk = text.substring(at, Math.min(at + 65536, text.length()));
          response.getOutputStream().write(chunk.getBytes(UTF_8));
          response.flushBuffer();
        }
      }
    }
  }
}
