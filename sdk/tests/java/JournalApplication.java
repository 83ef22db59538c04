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
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.EnumSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import oncegate.Attempt;
import oncegate.FinalException;
import oncegate.IdempotencyFilter;
import oncegate.Journal;
import oncegate.JournalFilter;
import oncegate.JournalValve;
import oncegate.NothingSentException;
import oncegate.OncegateClient;
import oncegate.Operation;

/** The journal application that ../README.md describes. */
@SuppressWarnings("serial")
final class JournalApplication extends HttpServlet {
  private static final ObjectMapper MAPPER = new ObjectMapper();
  private static final List<String> ROUTES = List.of("POST /plain/pay", "POST /guarded/pay");
  private static Operation<Object> jobs;
  private static Journal journal;
  private static Database database;

  private static final class Declined extends IOException {
    Declined(JsonNode response) {
      super("declined: " + response.path("code").asText());
    }
  }

  static void serve() throws Exception {
    database = switch (System.getenv().getOrDefault("ADAPTER", "")) {
      case "spring" -> new Database.Spring(10);
      case "template" -> new Database.Template(20) {
        @Override
        Journal journal() {
          return new Journal(pool(10), dataSource);
        }
      };
      default -> new Database();
    };
    Duration idle = Duration.ofSeconds(Long.parseLong(System.getenv("IDLE_SECONDS")));
    journal = database.journal().idleTimeout(idle);
    journal.createTables();
    var client = OncegateClient.builder(List.of(System.getenv("ONCEGATE_URL")), "dev").build();
    jobs = client.operation("resumed", Object.class).journal(journal);
    var middleware = new IdempotencyFilter(client, request -> "alice");
    var tomcat = Application.start("", context -> {
      register(context, middleware.journal(journal, ROUTES), "/guarded/*");
      register(context, new JournalFilter(journal), "/*");
      var servlet = context.addServlet("application", new JournalApplication());
      servlet.setAsyncSupported(true);
      servlet.addMapping("/admin", "/worker/pay", "/plain/*", "/guarded/*");
    }, new JournalValve(ROUTES));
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
        case "/worker/pay" -> jobs.run(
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
    if (plan.path("details").asBoolean()) {
      attempt.reportDetails();
    }
    String run = plan.path("run").asText();
    Map<String, Object> results = Collections.synchronizedMap(new LinkedHashMap<>());
    Handler handler = new Handler(id, run, plan.path("catch").asBoolean(), attempt, results);
    if (plan.path("together").asBoolean()) {
      List<CompletableFuture<?>> all = new ArrayList<>();
      plan.path("steps").forEach(step -> all.add(fork(() -> handler.inOrder(List.of(step)))));
      CompletableFuture.allOf(all.toArray(CompletableFuture<?>[]::new)).join();
    } else {
      handler.inOrder(plan.path("steps"));
    }
    if (plan.path("start_over").asBoolean()) {
      attempt.startOver();
    }
    control("/at", Map.of("run", run, "point", "end"));
    if (plan.path("throw").asBoolean()) {
      throw new IllegalStateException("planned");
    }
    return results;
  }

  static <T> CompletableFuture<T> fork(Callable<T> task) {
    CompletableFuture<T> outcome = new CompletableFuture<>();
    new Thread(() -> {
      try {
        outcome.complete(task.call());
      } catch (Exception | AssertionError error) {
        outcome.completeExceptionally(error);
      }
    }).start();
    return outcome;
  }

  private record Handler(
      String id, String run, boolean catches, Attempt attempt, Map<String, Object> results) {
    Object inOrder(Iterable<JsonNode> steps) throws Exception {
      for (JsonNode step : steps) {
        String name = step.path("name").asText();
        control("/at", Map.of("run", run, "point", "before:" + name));
        try {
          results.put(name, performWithRetry(step, name));
        } catch (Exception error) {
          if (step.has("undo") && (error instanceof Declined || error instanceof FinalException)) {
            results.put(name, Map.of("declined", true));
            return inOrder(step.get("undo"));
          }
          if (!catches && !step.path("catch").asBoolean()) {
            throw error;
          }
          results.put(name, null);
        }
      }
      return results;
    }

    private Object performWithRetry(JsonNode step, String name) throws Exception {
      try {
        return perform(step, name);
      } catch (Exception error) {
        if (!step.path("retry").asBoolean()) {
          throw error;
        }
        return perform(step, name);
      }
    }

    private void write(Connection connection, JsonNode step) throws SQLException {
      if (!step.has("sql")) {
        database.insert(connection, id, run);
      }
      for (JsonNode text : step.path("sql")) {
        try (var statement = connection.createStatement()) {
          statement.execute(text.asText());
        } catch (SQLException error) {
          if (!step.path("swallow").asBoolean()) {
            throw error;
          }
        }
      }
    }

    private Object perform(JsonNode step, String name) throws Exception {
      Attempt view = switch (step.path("final").asText()) {
        case "all" -> attempt.finalOn(Exception.class);
        case "true" -> attempt.finalOn(Declined.class);
        default -> attempt;
      };
      if ("template".equals(System.getenv("ADAPTER"))) {
        view = view.isolation(Connection.TRANSACTION_READ_COMMITTED);
      }
      view = step.has("calls") ? view.withCalls() : view;
      view = step.has("payload") ? view.payload(step.get("payload")) : view;
      Map<String, String> keyless = Map.of("run", run, "name", name);
      Attempt.Work<String, Object, IOException> keyed =
          key -> effect(Map.of("run", run, "name", name, "key", key));
      return switch (step.path("kind").asText()) {
        case "call" -> step.hasNonNull("key")
            ? view.call(name, step.get("key").asText(), Object.class, keyed)
            : view.call(name, Object.class, keyed);
        case "call_once" -> view.callOnce(name, Object.class, () -> effect(keyless));
        default -> view.transaction(name, Object.class, connection -> {
          write(connection, step);
          new Handler(id, run, false, Attempt.current(), results).inOrder(step.path("calls"));
          return effect(keyless);
        });
      };
    }
  }

  private static Object effect(Map<String, String> message) throws IOException {
    JsonNode result = control("/effect", message);
    return result.asText().equals("unrecordable") ? new Object() : result;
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
    if (call.getResponseCode() == 402) {
      throw new Declined(MAPPER.readTree(call.getErrorStream()));
    }
    return MAPPER.readTree(call.getInputStream());
  }
}
