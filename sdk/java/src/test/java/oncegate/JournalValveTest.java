package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import oncegate.internal.core.Header;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.core.StandardContext;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.valves.ValveBase;
import org.apache.tomcat.util.descriptor.web.FilterDef;
import org.apache.tomcat.util.descriptor.web.FilterMap;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The positions of the valve and the filter in a real Tomcat. */
class JournalValveTest {
  private static final String PREFIXED = "/.oncegate/journal/v1/required/attempt/of/payments";
  private static final String REQUIRED = "; required; database=\"\"";

  // Tomcat remembers its first directory in a system property, so the tests share one.
  @TempDir
  static Path directory;

  private final Tomcat tomcat = new Tomcat();
  private final Journal journal = JournalTest.unreachable();
  private final JournalValve valve = new JournalValve(List.of("POST /payments"));
  private final AtomicInteger payments = new AtomicInteger();
  private StandardContext context;

  /** Refuses everything under /admin. */
  private static final class Guard extends ValveBase {
    @Override
    public void invoke(Request request, Response response) throws IOException, ServletException {
      if (request.getRequestURI().startsWith("/admin")) {
        response.sendError(403);
      } else {
        getNext().invoke(request, response);
      }
    }
  }

  @BeforeEach
  void configure() {
    tomcat.setSilent(true);
    tomcat.setBaseDir(directory.toString());
    tomcat.setPort(0);
    tomcat.getConnector().setProperty("address", "127.0.0.1");
    context = (StandardContext) tomcat.addContext("", null);
    // These searches for leaks would only log that they lack access to the JDK.
    context.setClearReferencesObjectStreamClassCaches(false);
    context.setClearReferencesRmiTargets(false);
    context.setClearReferencesThreadLocals(false);
    Tomcat.addServlet(context, "payments", new HttpServlet() {
      @Override
      protected void doPost(HttpServletRequest request, HttpServletResponse response) {
        switch (request.getServletPath()) {
          case "/payments" -> payments.incrementAndGet();
          case "/proxied" -> response.setHeader(Header.NAME, "incomplete");
          case "/by-hand" -> journal.beginHeader(request.getHeader(Header.NAME));
          default -> response.setStatus(500);
        }
      }
    }).addMapping("/");
  }

  @AfterEach
  void stop() throws LifecycleException {
    tomcat.stop();
    tomcat.destroy();
  }

  @Test
  void valveRefusesAPrefixedRequestWithoutAnEntry() throws Exception {
    tomcat.getEngine().getPipeline().addValve(valve);
    startWithFilter();
    assertEquals("404 refused; reason=\"header\"", post(PREFIXED, REQUIRED));
    assertEquals(0, payments.get());
  }

  @Test
  void valveAtAnyPositionAdmitsAResendThatOnlyContinues() throws Exception {
    tomcat.getEngine().getPipeline().addValve(new JournalValve());
    tomcat.getEngine().getPipeline().addValve(new Guard());
    tomcat.getHost().getPipeline().addValve(valve);
    startWithFilter();
    assertEquals("200 not-begun", post(PREFIXED, REQUIRED + "; entry=existing"));
    assertEquals(1, payments.get());
  }

  @Test
  void valveOfAContextAdmitsAResend() throws Exception {
    context.getPipeline().addValve(valve);
    startWithFilter();
    assertEquals("200 not-begun", post(PREFIXED, REQUIRED + "; entry=known"));
    assertEquals(1, payments.get());
  }

  @Test
  void valveWithoutRoutesMarksWhatPrecedesTheFilter() throws Exception {
    tomcat.getEngine().getPipeline().addValve(new JournalValve());
    tomcat.getHost().getPipeline().addValve(new Guard());
    startWithFilter();
    assertEquals("403 not-begun", post("/admin/refunds", REQUIRED + "; entry=always"));
    assertEquals("403 null", post("/admin/refunds", REQUIRED + "; entry=ordinary"));
    assertEquals("200 incomplete", post("/proxied", REQUIRED + "; entry=always"));
  }

  @Test
  void filterAloneServesAlways() throws Exception {
    startWithFilter();
    String always = REQUIRED + "; entry=always";
    assertEquals("500 not-begun", post("/failing", always));
    assertEquals("200 incomplete", post("/proxied", always));
    assertEquals("500 incomplete; unstarted", post("/by-hand", always));

    assertEquals("500 not-begun", post("/failing", "; continued"));
    assertEquals("500 null", post("/by-hand", "; continued"));

    assertEquals("404 refused; reason=\"route\"", post(PREFIXED, REQUIRED + "; entry=existing"));
    assertEquals("404 refused; reason=\"header\"", post(PREFIXED, always));
  }

  private void startWithFilter() throws LifecycleException {
    FilterDef filter = new FilterDef();
    filter.setFilterName("journal");
    filter.setFilter(new JournalFilter(journal));
    context.addFilterDef(filter);

    FilterMap mapping = new FilterMap();
    mapping.setFilterName("journal");
    mapping.addURLPattern("/*");
    context.addFilterMap(mapping);
    tomcat.start();
  }

  /** Returns the status and the marker. */
  private String post(String path, String parameters) throws IOException {
    URI target = URI.create("http://127.0.0.1:" + tomcat.getConnector().getLocalPort() + path);
    var connection = (HttpURLConnection) target.toURL().openConnection(Proxy.NO_PROXY);
    connection.setRequestMethod("POST");
    connection.setRequestProperty(
        Header.NAME, "\"k\"; since=1; digest=\"d\"; retention=1; provider=1" + parameters);
    try {
      return connection.getResponseCode() + " " + connection.getHeaderField(Header.NAME);
    } finally {
      connection.disconnect();
    }
  }
}
