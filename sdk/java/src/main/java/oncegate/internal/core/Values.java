package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.module.SimpleDeserializers;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.util.RawValue;
import java.io.IOException;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.OffsetDateTime;
import java.time.YearMonth;
import java.time.ZonedDateTime;
import java.util.HexFormat;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.function.Function;

/** Converts the application's payloads and results. */
public final class Values {
  /** The path into a cycle is as deep as the stack. */
  private static final int PATH_MAX = 32;

  private final ObjectMapper results;
  private final ObjectMapper payloads;
  private final ResultTypes resultTypes;
  private final DeferredWork deferred;

  public Values(ObjectMapper mapper) {
    results = mapper;
    resultTypes = new ResultTypes(mapper);
    deferred = new DeferredWork(mapper);
    // Equal payloads must have equal JSON in every process, and different ones different JSON.
    SimpleModule comparable = new SimpleModule("oncegate-payloads");
    write(comparable, Optional.class, it -> ((Optional<?>) it).orElse(null));
    write(comparable, Set.class, this::sorted);
    write(comparable, BigDecimal.class, Values::exact);
    payloads = mapper.copy().registerModule(comparable);
    payloads.enable(SerializationFeature.FAIL_ON_EMPTY_BEANS);
  }

  /** Discovers no modules, so that a new dependency cannot change the JSON of a payload. */
  public static ObjectMapper defaultMapper() {
    SimpleModule module = new SimpleModule("oncegate-values");
    module.setDeserializers(new OptionalDeserializers());
    write(module, Optional.class, it -> ((Optional<?>) it).orElse(null));
    asText(module, Duration.class, Duration::parse);
    asText(module, Instant.class, Instant::parse);
    asText(module, LocalDate.class, LocalDate::parse);
    asText(module, LocalDateTime.class, LocalDateTime::parse);
    asText(module, LocalTime.class, LocalTime::parse);
    asText(module, OffsetDateTime.class, OffsetDateTime::parse);
    asText(module, YearMonth.class, YearMonth::parse);
    asText(module, ZonedDateTime.class, ZonedDateTime::parse);
    return new ObjectMapper()
        .registerModule(module)
        .enable(DeserializationFeature.USE_BIG_DECIMAL_FOR_FLOATS)
        .disable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES);
  }

  /** Throws a {@link Failure} if every result of this type would be deferred work. */
  public void checkResultType(Type type) {
    deferred.checkType(results.constructType(type));
  }

  public Values with(SimpleModule module) {
    return new Values(results.copy().registerModule(module));
  }

  public RawValue payload(Object value) {
    return new RawValue(text(payloads, value));
  }

  /** Returns the SHA-256 of a payload's JSON with sorted keys, in hexadecimal. */
  String digest(Object payload) {
    return HexFormat.of().formatHex(Keys.sha256(Json.canonical(text(payloads, payload))));
  }

  ResultTypes resultTypes() {
    return resultTypes;
  }

  public RawValue encode(Object value) {
    return new RawValue(text(results, value));
  }

  /** Like {@link #encode}, but also refuses deferred work. Its exception names the member. */
  public RawValue encodeResult(Object result) {
    try {
      return new RawValue(new String(deferred.refusingMapper().writeValueAsBytes(result), UTF_8));
    } catch (IOException | RuntimeException | StackOverflowError error) {
      String reason = error instanceof JsonMappingException own
          ? own.getOriginalMessage()
          : error.toString();
      throw new IllegalArgumentException(
          pathOf(error) + " cannot be stored as JSON: " + reason, error);
    }
  }

  private static String pathOf(Throwable error) {
    if (!(error instanceof JsonMappingException located)) {
      return "result";
    }
    return located.getPath().stream()
        .limit(PATH_MAX)
        .map(it -> it.getFieldName() == null ? "[" + it.getIndex() + "]" : "." + it.getFieldName())
        .reduce("result", String::concat);
  }

  public <T> T decode(byte[] json, Type type) {
    try {
      return json.length == 0 ? null : results.readValue(json, results.constructType(type));
    } catch (IOException | RuntimeException error) {
      throw new IllegalArgumentException(error.getMessage(), error);
    }
  }

  /** Returns whether a value's decoded copy has less JSON, or lacks one of its own fields. */
  boolean isLossy(Object value, String json, Object copy) {
    if (value == null) {
      return false;
    }
    try {
      boolean isSameClass = copy != null && copy.getClass() == value.getClass();
      for (Field field : isSameClass ? Reflection.fields(value.getClass()) : List.<Field>of()) {
        Object original = Modifier.isTransient(field.getModifiers()) ? null : field.get(value);
        Object kept = field.get(copy);
        if (original != null
            && (kept == null || field.getType().isPrimitive() && !original.equals(kept))) {
          return true;
        }
      }
      return text(results, copy).length() < json.length();
    } catch (IllegalAccessException | IllegalArgumentException unreadable) {
      return true;
    }
  }

  private static String text(ObjectMapper mapper, Object value) {
    try {
      return new String(mapper.writeValueAsBytes(value), UTF_8);
    } catch (IOException | RuntimeException error) {
      throw new IllegalArgumentException("a value is not JSON: " + error.getMessage(), error);
    }
  }

  /** The order of a set can differ between processes. */
  private Object sorted(Set<?> set) {
    return set.stream().map(it -> text(payloads, it)).sorted().map(RawValue::new).toList();
  }

  /** The server compares fractions as doubles, so those with more digits are sent as strings. */
  private static Object exact(BigDecimal number) {
    double rounded = number.doubleValue();
    boolean fits = Double.isFinite(rounded) && number.stripTrailingZeros().precision() <= 15;
    return fits ? new RawValue(number.toString()) : number.stripTrailingZeros().toString();
  }

  private static <V> void write(SimpleModule module, Class<V> type, Function<V, ?> convert) {
    module.addSerializer(type, new JsonSerializer<V>() {
      @Override
      public void serialize(V value, JsonGenerator output, SerializerProvider provider)
          throws IOException {
        provider.defaultSerializeValue(convert.apply(value), output);
      }
    });
  }

  private static <V> void asText(SimpleModule module, Class<V> type, Function<String, V> parse) {
    write(module, type, Object::toString);
    module.addDeserializer(type, new JsonDeserializer<V>() {
      @Override
      public V deserialize(JsonParser input, DeserializationContext context) throws IOException {
        return parse.apply(context.readValue(input, String.class));
      }
    });
  }

  @SuppressWarnings("serial")
  private static final class OptionalDeserializers extends SimpleDeserializers {
    @Override
    public JsonDeserializer<?> findBeanDeserializer(
        JavaType type, DeserializationConfig config, BeanDescription bean)
        throws JsonMappingException {
      if (!type.hasRawClass(Optional.class)) {
        return super.findBeanDeserializer(type, config, bean);
      }
      return new JsonDeserializer<Optional<?>>() {
        @Override
        public Optional<?> deserialize(JsonParser input, DeserializationContext context)
            throws IOException {
          return Optional.ofNullable(context.readValue(input, type.containedTypeOrUnknown(0)));
        }

        @Override
        public Optional<?> getNullValue(DeserializationContext context) {
          return Optional.empty();
        }
      };
    }
  }
}
