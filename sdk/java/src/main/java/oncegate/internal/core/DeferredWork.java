package oncegate.internal.core;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.jsontype.TypeSerializer;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.module.SimpleSerializers;
import com.fasterxml.jackson.databind.ser.std.BeanSerializerBase;
import java.io.IOException;
import java.util.HashSet;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import java.util.stream.BaseStream;
import java.util.stream.Stream;

/**
 * Refuses futures, publishers, streams and functions that have no serializer of their own. Jackson
 * takes them for beans, so their keys would be completed although nothing may have run.
 */
final class DeferredWork {
  private static final String REMEDY = "; the work must wait for it, and return its result";

  private final ObjectMapper mapper;
  private volatile ObjectMapper refusing;

  /** What the mapper does with a class. */
  private enum Treatment { OWN_SERIALIZER, BEAN, EMPTY }

  DeferredWork(ObjectMapper mapper) {
    this.mapper = mapper;
  }

  /** The copy is made late, because an application may configure its mapper until the first use. */
  ObjectMapper refusingMapper() {
    if (refusing == null) {
      SimpleModule module = new SimpleModule("oncegate-deferred-work");
      module.setSerializers(new Refusals());
      refusing = mapper.copy().registerModule(module);
    }
    return refusing;
  }

  /** Refuses a declared type of which no value can be a result. */
  void checkType(JavaType type) {
    Class<?> raw = type.getRawClass();
    if (isFuture(raw) || hasLazyContent(type, new HashSet<>())) {
      throw Failures.create(FailureKind.SETTLED,
          "the result type " + type.toCanonical() + " only describes work" + REMEDY);
    }
  }

  private boolean hasLazyContent(JavaType type, Set<JavaType> seen) {
    if (type == null || !seen.add(type)) {
      return false;
    }
    if (isLazy(type.getRawClass())) {
      return treatmentOf(type) != Treatment.OWN_SERIALIZER;
    }
    boolean isOptional = type.hasRawClass(Optional.class);
    return hasLazyContent(isOptional ? type.containedType(0) : type.getContentType(), seen);
  }

  private Treatment treatmentOf(JavaType type) {
    SerializerProvider provider = mapper.getSerializerProviderInstance();
    try {
      JsonSerializer<?> found = provider.findValueSerializer(type);
      if (found instanceof BeanSerializerBase) {
        return found.properties().hasNext() ? Treatment.BEAN : Treatment.EMPTY;
      }
      Class<?> unknown = provider.getUnknownTypeSerializer(type.getRawClass()).getClass();
      return found.getClass() == unknown ? Treatment.EMPTY : Treatment.OWN_SERIALIZER;
    } catch (JsonMappingException | IllegalArgumentException closedModule) {
      return Treatment.BEAN; // Jackson cannot reach the getters of the JDK's streams.
    }
  }

  private static boolean isLazy(Class<?> type) {
    return BaseStream.class.isAssignableFrom(type) || Flow.Publisher.class.isAssignableFrom(type)
        || Platform.host().isLazy(type);
  }

  private static boolean isFuture(Class<?> type) {
    return Future.class.isAssignableFrom(type) || CompletionStage.class.isAssignableFrom(type);
  }

  private static boolean isFunction(Class<?> type) {
    return type.isSynthetic() || Stream.of(Runnable.class, Callable.class, Supplier.class)
        .anyMatch(function -> function.isAssignableFrom(type));
  }

  @SuppressWarnings("serial")
  private final class Refusals extends SimpleSerializers {
    @Override
    public JsonSerializer<?> findSerializer(
        SerializationConfig config, JavaType type, BeanDescription bean) {
      Class<?> raw = type.getRawClass();
      if (isLazy(raw) || isFuture(raw)) {
        return treatmentOf(type) == Treatment.OWN_SERIALIZER ? null : new Refusal();
      }
      // A record may implement such an interface beside its data.
      return isFunction(raw) && treatmentOf(type) == Treatment.EMPTY ? new Refusal() : null;
    }
  }

  private static final class Refusal extends JsonSerializer<Object> {
    @Override
    public void serialize(Object value, JsonGenerator output, SerializerProvider provider)
        throws IOException {
      throw JsonMappingException.from(
          output, "a " + value.getClass().getName() + " only describes work" + REMEDY);
    }

    @Override
    public void serializeWithType(
        Object value, JsonGenerator output, SerializerProvider provider, TypeSerializer types)
        throws IOException {
      serialize(value, output, provider);
    }
  }
}
