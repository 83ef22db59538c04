import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import oncegate.FinalException;
import oncegate.Grant;
import oncegate.Item;
import oncegate.ItemResult;
import oncegate.NothingSentException;
import oncegate.OncegateClient;
import oncegate.Operation;
import oncegate.Outcome;

/** Connects the Java client to the shared tests. ../README.md describes the protocol. */
public final class Driver {
  private static final ObjectMapper MAPPER = new ObjectMapper();
  private static final BufferedReader INPUT =
      new BufferedReader(new InputStreamReader(System.in, UTF_8));
  private static final PrintStream OUTPUT = new PrintStream(System.out, true, UTF_8);
  private static OncegateClient client;

  private Driver() {}

  public static void main(String[] arguments) throws Exception {
    if (arguments.length > 0) {
      JournalApplication.serve();
      return;
    }
    JsonNode settings = read();
    OncegateClient open = connect(settings);
    client = open;
    JsonNode command = read();
    for (; command.has("operation"); command = read()) {
      boolean isDetailed = command.path("detailed").asBoolean();
      if (command.path("closed").asBoolean()) {
        client = connect(settings);
        client.close();
      }
      try {
        emit(command.has("items")
            ? runBatch(command).stream().map(it -> describe(it, isDetailed)).toList()
            : describe(new ItemResult<>(execute(command), null), isDetailed));
      } catch (Exception error) {
        emit(describe(new ItemResult<>(null, error), isDetailed));
      }
      client = open;
    }
    Application.serve(client, command.path("root_path").asText());
  }

  static JsonNode read() throws IOException {
    String line = INPUT.readLine();
    if (line == null) {
      Runtime.getRuntime().halt(0);
    }
    return MAPPER.readTree(line);
  }

  static void emit(Object event) throws IOException {
    OUTPUT.println(MAPPER.writeValueAsString(event));
  }

  static Object act(JsonNode action) throws IOException {
    if (action.asText().equals("fail")) {
      throw new IOException("failed");
    } else if (action.asText().equals("nothing sent")) {
      throw new NothingSentException("refused");
    } else if (action.asText().equals("unrecordable")) {
      return Map.of("id", 1, "items", List.of(Map.of("charge", new CompletableFuture<>())));
    } else if (action.has("final")) {
      JsonNode error = action.get("final");
      String message = error.get("message").asText();
      throw new FinalException(error.get("type").asText(), message, error.get("data"));
    }
    return action.has("nested") ? execute(action.get("nested")).value() : action;
  }

  private static Object work(Grant grant) throws IOException {
    while (true) {
      emit(Map.of("fence", grant.fence(), "lost", grant.isLeaseLost()));
      JsonNode action = read();
      if (!Set.of("report", "await loss").contains(action.asText())) {
        return act(action);
      }
      while (action.asText().equals("await loss") && !grant.isLeaseLost()) {
        LockSupport.parkNanos(20_000_000);
      }
    }
  }

  private static Object itemWork(Grant grant, JsonNode payload) throws Exception {
    Object result;
    if (payload.has("block_ms")) {
      result = Map.of("lost", grant.isLeaseLost());
      Thread.sleep(payload.get("block_ms").asLong());
    } else {
      result = payload.asText().equals("ask") ? work(grant) : act(payload);
    }
    emit("executed");
    return result;
  }

  private static Operation<Object> operation(JsonNode command) {
    return client.operation(command.get("operation").asText(), Object.class);
  }

  private static Outcome<Object> execute(JsonNode command) throws IOException {
    Object key = key(command.get("key"));
    return operation(command).execute(key, command.get("payload"), Driver::work);
  }

  private static List<ItemResult<Object>> runBatch(JsonNode command) {
    List<Item<JsonNode>> items = new ArrayList<>();
    command.get("items").forEach(item -> items.add(new Item<>(key(item.get(0)), item.get(1))));
    return operation(command).runBatch(items, Driver::itemWork);
  }

  private static Object key(JsonNode key) {
    return key.has("uuid")
        ? UUID.fromString(key.get("uuid").asText())
        : MAPPER.convertValue(key, Object.class);
  }

  private static Map<String, Object> describe(ItemResult<Object> result, boolean isDetailed) {
    Map<String, Object> described = new HashMap<>();
    Exception error = result.error();
    if (error == null) {
      described.put("result", result.outcome().value());
      described.put("replayed", result.outcome().replayed());
    } else {
      String kind = error.getClass().getSimpleName().replace("Exception", "");
      described.put("error", Map.of("IO", "Work", "Oncegate", "Rejected").getOrDefault(kind, kind));
      described.put("message", error.getMessage());
    }
    if (error instanceof FinalException stored) {
      described.putAll(Map.of("type", stored.type(), "replayed", stored.replayed()));
      described.put("data", stored.data());
    }
    described.keySet().removeIf(name -> !isDetailed && !Set.of("result", "error").contains(name));
    return described;
  }

  private static OncegateClient connect(JsonNode settings) throws Exception {
    if (settings.get(0).isNull()) {
      return OncegateClient.inMemory();
    }
    List<String> endpoints = List.of(MAPPER.convertValue(settings.get(0), String[].class));
    OncegateClient.Builder builder = OncegateClient.builder(endpoints, settings.get(1).asText())
        .timeout(Duration.ofMillis(Math.round(settings.get(2).asDouble() * 1000)));
    String ca = System.getenv("DRIVER_CA");
    return (ca == null ? builder : builder.sslContext(trusting(Path.of(ca)))).build();
  }

  private static SSLContext trusting(Path pem) throws Exception {
    KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null, null);
    try (InputStream input = Files.newInputStream(pem)) {
      var certificate = CertificateFactory.getInstance("X.509").generateCertificate(input);
      store.setCertificateEntry("ca", certificate);
    }
    TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
    trust.init(store);
    SSLContext context = SSLContext.getInstance("TLS");
    context.init(null, trust.getTrustManagers(), null);
    return context;
  }
}
