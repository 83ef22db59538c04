package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;

import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.net.HttpURLConnection;
import java.net.Proxy;
import java.net.URI;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.core.StandardContext;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.valves.RemoteIpValve;
import org.apache.catalina.valves.SemaphoreValve;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The valve's position in a real Tomcat. */
class JournalValveTest {
  private static final String REFUSED = "500 refused; reason=\"position\"";

  // Tomcat remembers its first directory in a system property, so the tests share one.
  @TempDir
  static Path directory;

  private final Tomcat tomcat = new Tomcat();
  private final JournalValve valve = new JournalValve(List.of("POST /payments"));
  private final AtomicInteger payments = new AtomicInteger();

  @BeforeEach
  void configure() {
    tomcat.setSilent(true);
    tomcat.setBaseDir(directory.toString());
    tomcat.setPort(0);
    tomcat.getConnector().setProperty("address", "127.0.0.1");
    var context = (StandardContext) tomcat.addContext("", null);
    // These searches for leaks would only log that they lack access to the JDK.
    context.setClearReferencesObjectStreamClassCaches(false);
    context.setClearReferencesRmiTargets(false);
    context.setClearReferencesThreadLocals(false);
    Tomcat.addServlet(context, "payments", new HttpServlet() {
      @Override
      protected void doPost(HttpServletRequest request, HttpServletResponse response) {
        payments.incrementAndGet();
      }
    }).addMapping("/payments");
  }

  @AfterEach
  void stop() throws LifecycleException {
    tomcat.stop();
    tomcat.destroy();
  }

  @Test
  void valveBehindAnUnknownOneRefuses() throws Exception {
    tomcat.getEngine().getPipeline().addValve(new SemaphoreValve());
    tomcat.getEngine().getPipeline().addValve(valve);
    assertEquals(REFUSED, startAndPay());
    assertEquals(0, payments.get());
  }

  @Test
  void valveOfAHostRefuses() throws Exception {
    tomcat.getHost().getPipeline().addValve(valve);
    assertEquals(REFUSED, startAndPay());
    assertEquals(0, payments.get());
  }

  @Test
  void valveBehindOneThatIgnoresPathsAdmits() throws Exception {
    tomcat.getEngine().getPipeline().addValve(new RemoteIpValve());
    tomcat.getEngine().getPipeline().addValve(valve);
    assertEquals("200 not-begun", startAndPay());
    assertEquals(1, payments.get());
  }

  /** Returns the status and the marker. */
  private String startAndPay() throws Exception {
    tomcat.start();
    URI target = URI.create("http://127.0.0.1:" + tomcat.getConnector().getLocalPort()
        + "/.oncegate/journal/v1/required/attempt/of/payments");
    var connection = (HttpURLConnection) target.toURL().openConnection(Proxy.NO_PROXY);
    connection.setRequestMethod("POST");
    connection.setRequestProperty(JournalHeader.NAME,
        "\"k\"; since=1; digest=\"d\"; retention=1; provider=1; required; database=\"\"");
    try {
      return connection.getResponseCode() + " " + connection.getHeaderField(JournalHeader.NAME);
    } finally {
      connection.disconnect();
    }
  }
}
