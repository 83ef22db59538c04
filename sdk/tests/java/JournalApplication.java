import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.ServletContext;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.time.Duration;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import oncegate.Attempt;
import oncegate.IdempotencyFilter;
import oncegate.Journal;
import oncegate.JournalFilter;
import oncegate.NothingSentException;
import oncegate.OncegateClient;

/** The journal application that ../README.md describes. */
@SuppressWarnings("serial")
final class JournalApplication extends HttpServlet {
  private static final ObjectMapper MAPPER = new ObjectMapper();
  private static OncegateClient client;
  private static Journal journal;

  static void serve() throws Exception {
    URI url = URI.create(System.getenv("DATABASE_URL"));
    Pool pool = new Pool();
    pool.setUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
    pool.setUser(url.getUserInfo());
    Duration idle = Duration.ofSeconds(Long.parseLong(System.getenv("IDLE_SECONDS")));
    journal = new Journal(pool).idleTimeout(idle);
    journal.createTables();
    client = OncegateClient.builder(List.of(System.getenv("ONCEGATE_URL")), "dev").build();
    var tomcat = Application.start("", context -> {
      register(context, new IdempotencyFilter(client, request -> "alice"), "/guarded/*");
      register(context, new JournalFilter(journal), "/*");
      var servlet = context.addServlet("application", new JournalApplication());
      servlet.setAsyncSupported(true);
      servlet.addMapping("/");
    });
    Driver.emit(tomcat.getConnector().getLocalPort());
    tomcat.getServer().await();
  }

  private static void register(ServletContext context, Filter filter, String pattern) {
    var registration = context.addFilter(pattern, filter);
    registration.setAsyncSupported(true);
    registration.addMappingForUrlPatterns(
        EnumSet.of(DispatcherType.REQUEST, DispatcherType.ASYNC), true, pattern);
  }

  @Override
  protected void doPost(HttpServletRequest request, HttpServletResponse response)
      throws ServletException {
    if (request.getHeader("Async") != null && request.getDispatcherType() != DispatcherType.ASYNC) {
      request.startAsync().dispatch();
      return;
    }
    try {
      JsonNode body = MAPPER.readTree(request.getInputStream());
      String id = body.path("id").asText();
      Object answer = switch (request.getServletPath()) {
        case "/admin" -> administer(body);
        case "/worker/pay" -> client.operation("resumed", Object.class).run(
            id, id, grant -> follow(id, control("/plan", Map.of("id", id)), journal.begin(grant)));
        default -> pay(id, request, response);
      };
      response.setContentType("application/json");
      MAPPER.writeValue(response.getOutputStream(), answer);
    } catch (Exception error) {
      throw new ServletException(error);
    }
  }

  private static Object pay(String id, HttpServletRequest request, HttpServletResponse response)
      throws Exception {
    JsonNode plan = control("/plan", Map.of("id", id));
    int rejection = plan.path("reject").asInt();
    response.setStatus(rejection == 0 ? plan.path("status").asInt() : rejection);
    return rejection == 0 ? follow(id, plan, JournalFilter.begin(request)) : null;
  }

  private static Object follow(String id, JsonNode plan, Attempt attempt) throws Exception {
    String run = plan.path("run").asText();
    Map<String, Object> results = new LinkedHashMap<>();
    for (JsonNode step : plan.path("steps")) {
      String name = step.path("name").asText();
      control("/at", Map.of("run", run, "point", "before:" + name));
      try {
        results.put(name, step(attempt, step.path("kind").asText(), name, id, run));
      } catch (Exception error) {
        if (!plan.path("catch").asBoolean()) {
          throw error;
        }
        results.put(name, null);
      }
    }
    control("/at", Map.of("run", run, "point", "end"));
    if (plan.path("throw").asBoolean()) {
      throw new IllegalStateException("planned");
    }
    return results;
  }

  private static Object step(Attempt attempt, String kind, String name, String id, String run)
      throws Exception {
    Map<String, String> effect = Map.of("run", run, "name", name);
    return switch (kind) {
      case "call" -> attempt.call(name, Object.class,
          key -> control("/effect", Map.of("run", run, "name", name, "key", key)));
      case "call_once" -> attempt.callOnce(name, Object.class, () -> control("/effect", effect));
      default -> attempt.transaction(name, Object.class, db -> {
        try (var insert = db.prepareStatement("INSERT INTO payments (id, run) VALUES (?, ?)")) {
          insert.setString(1, id);
          insert.setString(2, run);
          insert.execute();
        }
        return control("/effect", effect);
      });
    };
  }

  private static Object administer(JsonNode command) {
    String request = command.path("journal").asText();
    String step = command.path("step").asText();
    switch (command.path("action").asText()) {
      case "prune" -> journal.prune();
      case "close" -> journal.close(request);
      case "reopen" -> journal.reopen(request);
      case "resolve" -> journal.resolve(request, step, command.get("result"));
      case "discard" -> journal.discard(request, step);
      default -> {
        return journal.inspect(request).toString();
      }
    }
    return null;
  }

  private static JsonNode control(String path, Map<String, String> message) throws IOException {
    URI url = URI.create(System.getenv("CONTROL_URL") + path);
    HttpURLConnection call = (HttpURLConnection) url.toURL().openConnection();
    byte[] body = MAPPER.writeValueAsBytes(message);
    call.setDoOutput(true);
    call.setFixedLengthStreamingMode(body.length); // This also disables retries.
    call.getOutputStream().write(body);
    if (call.getResponseCode() == 503) {
      throw new NothingSentException("refused");
    }
    return MAPPER.readTree(call.getInputStream());
  }
}
