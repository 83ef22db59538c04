package oncegate;

import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import javax.net.ssl.SSLContext;
import oncegate.Operation.Results;
import oncegate.internal.core.Keys;
import oncegate.internal.core.Values;

/** A client for the claims API. It is thread-safe, and one per process is enough. */
public final class OncegateClient implements AutoCloseable {
  static {
    Wiring.install();
  }

  private final Protocol protocol;
  private final Values values;
  private final boolean hasDefaultMapper;

  private OncegateClient(Sender sender, Builder builder) {
    long requestTimeout = builder.requestTimeout.toNanos();
    long timeout = builder.timeout.toNanos();
    protocol = new Protocol(sender, "", timeout, requestTimeout, new Recovery(), new InFlight());
    hasDefaultMapper = builder.mapper == null;
    values = new Values(hasDefaultMapper ? Values.defaultMapper() : builder.mapper);
  }

  /** Starts to configure a client for the cluster's API URLs, which are tried in order. */
  public static Builder builder(List<String> endpoints, String apiKey) {
    return new Builder(List.copyOf(endpoints), apiKey);
  }

  /**
   * Returns a client for unit tests, which keeps its records in a map. Every operation has default
   * settings, and leases and records never expire. It does not serve {@link IdempotencyFilter}.
   */
  public static OncegateClient inMemory() {
    return new OncegateClient(new InMemorySender(), builder(List.of(), ""));
  }

  /** Like {@link #inMemory()}, with the application's mapper. */
  public static OncegateClient inMemory(ObjectMapper mapper) {
    return new OncegateClient(new InMemorySender(), builder(List.of(), "").objectMapper(mapper));
  }

  /** Returns the key of a key's record: its text, or a digest if that is not printable ASCII. */
  public static String encodeKey(Object key) {
    return Keys.encode(Keys.text(key));
  }

  /** Returns an operation whose results have the given class. */
  public <T> Operation<T> operation(String name, Class<T> result) {
    return new Operation<>(protocol, new Results(values, result, hasDefaultMapper), name);
  }

  /** Returns an operation whose results have a generic type, such as {@code List<Receipt>}. */
  public <T> Operation<T> operation(String name, TypeReference<T> result) {
    return new Operation<>(protocol, new Results(values, result.getType(), hasDefaultMapper), name);
  }

  /**
   * Makes new runs and requests fail as unavailable, unless they are nested in running work. It
   * waits up to two request timeouts for the work of other threads, and for unused claims to be
   * released. Call it before exiting.
   */
  @Override
  public void close() {
    protocol.close();
  }

  Protocol protocol() {
    return protocol;
  }

  /** The settings of a client. */
  public static final class Builder {
    private final List<String> endpoints;
    private final String apiKey;
    private Duration timeout = Duration.ofSeconds(30);
    private Duration requestTimeout = Duration.ofSeconds(4);
    private SSLContext sslContext;
    /** Null stands for the default mapper. */
    private ObjectMapper mapper;

    private Builder(List<String> endpoints, String apiKey) {
      this.endpoints = endpoints;
      this.apiKey = Objects.requireNonNull(apiKey, "apiKey");
    }

    /** Sets how long a claim or a completion is retried; 30 seconds by default. */
    public Builder timeout(Duration value) {
      timeout = positive(value);
      return this;
    }

    /** Sets how long to wait for one endpoint; 4 seconds by default. */
    public Builder requestTimeout(Duration value) {
      requestTimeout = positive(value);
      return this;
    }

    /** Sets a private CA or a client certificate. */
    public Builder sslContext(SSLContext value) {
      sslContext = value;
      return this;
    }

    /** Sets the mapper that converts payloads and results. */
    public Builder objectMapper(ObjectMapper value) {
      mapper = Objects.requireNonNull(value, "mapper");
      return this;
    }

    /** Returns the client, which does not connect until it is used. */
    public OncegateClient build() {
      return new OncegateClient(new HttpSender(endpoints, apiKey, sslContext), this);
    }

    private static Duration positive(Duration timeout) {
      if (timeout.isNegative() || timeout.isZero()) {
        throw new IllegalArgumentException("a timeout must be positive");
      }
      return timeout;
    }
  }
}
