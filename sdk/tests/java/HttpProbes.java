import static org.junit.jupiter.api.Assertions.assertThrows;

import com.stripe.StripeClient;
import jakarta.servlet.Filter;
import jakarta.servlet.ServletContext;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.net.URLConnection;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.security.Principal;
import java.time.Duration;
import java.util.Map;
import oncegate.Attempt;
import oncegate.JournalFilter;
import org.apache.catalina.startup.Tomcat;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.security.access.AccessDeniedException;
import org.springframework.security.web.access.ExceptionTranslationFilter;
import org.springframework.security.web.authentication.Http403ForbiddenEntryPoint;
import org.springframework.web.client.RestClient;

/** The {@link HostProbes} for HTTP clients and servers. */
final class HttpProbes {
  private static final String LOOPBACK = "127.0.0.1";
  private static final HttpClient CLIENT = HttpClient.newHttpClient();

  /** A provider's library has a class like this. */
  static final class HoldTimedOut extends Exception {
    private static final long serialVersionUID = 1;
  }

  /** The provider's port accepts a connection and stays silent, or refuses it. */
  static String timedOut(HostProbes.Trial trial) throws Exception {
    Attempt attempt = trial.begin().finalOn(Exception.class);
    try (var silent = new ServerSocket(0, 1, InetAddress.getByName(LOOPBACK));
        var refusing = new Socket()) {
      refusing.bind(new InetSocketAddress(LOOPBACK, 0));
      URI address = addressOf(trial.is("silent") ? silent.getLocalPort() : refusing.getLocalPort());
      int limitMillis = trial.is("silent") ? 50 : 60_000;
      assertThrows(Exception.class, () -> attempt.call(
          "charge", Object.class, key -> send(trial.row().library(), address, limitMillis)));
    }
    return Map.of("complete", "final", "incomplete", "open").get(attempt.finish(402).orElseThrow());
  }

  private static Object send(String library, URI address, int limitMillis) throws Exception {
    return switch (library) {
      case "httpclient" -> CLIENT.send(
          HttpRequest.newBuilder(address).timeout(Duration.ofMillis(limitMillis)).build(),
          BodyHandlers.discarding());
      case "urlconnection" -> {
        URLConnection connection = address.toURL().openConnection();
        connection.setReadTimeout(limitMillis);
        yield connection.getContent();
      }
      case "restclient" -> {
        var requests = new SimpleClientHttpRequestFactory();
        requests.setReadTimeout(limitMillis);
        yield RestClient.builder().requestFactory(requests).build()
            .post().uri(address).retrieve().body(String.class);
      }
      case "stripe" -> StripeClient.builder().setApiKey("sk_test_local")
          .setApiBase(address.toString()).setReadTimeout(limitMillis).setMaxNetworkRetries(0)
          .build().v1().refunds().create();
      default -> throw new HoldTimedOut();
    };
  }

  /** The handler throws after its step. Only Spring Security's filter makes that a response. */
  static String failed(HostProbes.Trial trial) throws Exception {
    Tomcat tomcat = Application.start("", context -> {
      if (trial.row().library().equals("spring-security")) {
        register(context, new ExceptionTranslationFilter(new Http403ForbiddenEntryPoint()));
      }
      register(context, (request, response, chain) ->
          chain.doFilter(loggedIn((HttpServletRequest) request), response));
      register(context, new JournalFilter(trial.journal()));
      context.addServlet("pay", new HttpServlet() {
        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response) {
          JournalFilter.begin(request).call("charge", String.class, key -> key);
          throw trial.is("denial") ? new AccessDeniedException("no") : new IllegalStateException();
        }
      }).addMapping("/");
    });

    try {
      HttpRequest request = HttpRequest.newBuilder(addressOf(tomcat.getConnector().getLocalPort()))
          .header("Idempotency-Journal", trial.header()).build();
      return CLIENT.send(request, BodyHandlers.discarding())
          .headers().firstValue("Idempotency-Journal").orElseThrow().split(";")[0];
    } finally {
      tomcat.stop();
      tomcat.destroy();
    }
  }

  /** The denial of an anonymous request is a 401, which finishes no journal. */
  private static HttpServletRequest loggedIn(HttpServletRequest request) {
    return new HttpServletRequestWrapper(request) {
      @Override
      public Principal getUserPrincipal() {
        return () -> "alice";
      }
    };
  }

  private static void register(ServletContext context, Filter filter) {
    String name = filter.getClass().getName();
    context.addFilter(name, filter).addMappingForUrlPatterns(null, true, "/*");
  }

  private static URI addressOf(int port) {
    return URI.create("http://" + LOOPBACK + ":" + port);
  }
}
