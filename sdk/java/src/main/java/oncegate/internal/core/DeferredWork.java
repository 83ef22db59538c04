package oncegate.internal.core;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonStreamContext;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.introspect.AnnotatedField;
import com.fasterxml.jackson.databind.introspect.AnnotatedMember;
import com.fasterxml.jackson.databind.introspect.AnnotatedMethod;
import com.fasterxml.jackson.databind.jsontype.TypeSerializer;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.module.SimpleSerializers;
import com.fasterxml.jackson.databind.ser.PropertyWriter;
import com.fasterxml.jackson.databind.ser.std.BeanSerializerBase;
import java.io.IOException;
import java.lang.reflect.Field;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import java.util.stream.BaseStream;
import java.util.stream.Stream;

/**
 * Finds results that only describe work, such as a publisher or an unfinished future. Jackson takes
 * them for beans, so their keys would be completed although nothing has run.
 *
 * <p>The type alone cannot decide, because a mapper may have a serializer that drains a stream, and
 * an iterator shows its elements only once. So the refusal is part of the mapper, where it replaces
 * only the serializers that would ignore the work.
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
    if (isFuture(raw) || hasLazyContent(type, newIdentitySet())) {
      throw refusal("the result type " + type.toCanonical() + " only describes work" + REMEDY);
    }
  }

  /** A future is refused here even if it has finished, because its value would not be stored. */
  static void checkNotFuture(Object result) {
    if (result != null && isFuture(result.getClass())) {
      throw refusal("the work returned a future; it must wait for its result");
    }
  }

  /** Returns if the work has happened, although its result could not be encoded. */
  void checkFailedEncoding(Object result, IllegalArgumentException error) {
    for (Throwable cause : ErrorPolicy.causes(error)) {
      if (cause instanceof Refused refused) {
        throw refusal(refused.getMessage());
      }
    }
    if (mayHaveWorkLeft(result, false, newIdentitySet())) {
      Failure failure = refusal("the result was not read to its end, so its work may not have"
          + " happened: " + error.getMessage());
      failure.initCause(error);
      throw failure;
    }
  }

  private boolean mayHaveWorkLeft(Object value, boolean isBesideData, Set<Object> seen) {
    if (value == null || !seen.add(value)) {
      return false;
    }
    try {
      Collection<?> parts = partsOf(value);
      if (parts == null) {
        Class<?> type = value.getClass();
        boolean isUnfinished = isFuture(type) && !isBesideData && !hasSucceeded(value);
        return isUnfinished || isDrained(value) || isLazy(type);
      }

      boolean isRecord = value instanceof Record || value instanceof Map;
      boolean hasData = isBesideData || isRecord && holdsData(value, newIdentitySet());
      return parts.stream().anyMatch(part -> mayHaveWorkLeft(part, hasData, seen));
    } catch (RuntimeException | StackOverflowError unreadable) {
      return false; // Such as an ORM's lazy collection, whose session has closed.
    }
  }

  /** Returns whether encoding iterates over the value, and so does its work. */
  private boolean isDrained(Object value) {
    boolean isData = value instanceof Path || value instanceof JsonNode;
    return value instanceof Iterator<?> || value instanceof Iterable<?> && !isData
        && treatmentOf(mapper.constructType(value.getClass())) == Treatment.OWN_SERIALIZER;
  }

  /** Returns null unless the value is a container whose elements already exist. */
  private static Collection<?> partsOf(Object value) {
    if (value instanceof Collection<?> collection) {
      return collection;
    } else if (value instanceof Map<?, ?> map) {
      return map.values();
    } else if (value instanceof Object[] array) {
      return Arrays.asList(array);
    } else if (value instanceof Optional<?> optional) {
      return optional.stream().toList();
    } else if (value instanceof AtomicReference<?> reference) {
      return Collections.singleton(reference.get());
    } else if (value instanceof Record) {
      return Reflection.fields(value.getClass()).stream().map(it -> read(it, value)).toList();
    }
    return null;
  }

  private static Object read(Field field, Object owner) {
    try {
      return field.get(owner);
    } catch (IllegalAccessException unreadable) {
      return null;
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

  /** A future that was cancelled or has failed may have left its work undone. */
  private static boolean hasSucceeded(Object value) {
    try {
      Future<?> future =
          value instanceof Future<?> own ? own : ((CompletionStage<?>) value).toCompletableFuture();
      if (!future.isDone()) {
        return false;
      }
      future.get();
      return true;
    } catch (InterruptedException cannotTell) {
      Thread.currentThread().interrupt();
      return false;
    } catch (CancellationException | ExecutionException | UnsupportedOperationException failed) {
      return false;
    }
  }

  /** The items of a list are results of their own, so only beans and maps count. */
  private boolean isBesideData(JsonStreamContext place) throws JsonMappingException {
    if (propertiesOf(place.getCurrentValue()).stream().anyMatch(DeferredWork::mayBeData)) {
      return true;
    }
    return Stream.iterate(place, Objects::nonNull, JsonStreamContext::getParent)
        .filter(JsonStreamContext::inObject)
        .anyMatch(owner -> holdsData(owner.getCurrentValue(), newIdentitySet()));
  }

  /** Returns whether the value has anything but functions and futures, at any depth. */
  private boolean holdsData(Object value, Set<Object> seen) {
    if (value == null || isFuture(value.getClass()) || !seen.add(value)) {
      return false;
    }
    try {
      Collection<?> parts = partsOf(value);
      if (parts == null && isDrained(value)) {
        return false; // A look at its elements would do its work.
      }
      Collection<?> members = parts == null ? propertiesOf(value) : parts;
      return members.isEmpty()
          ? !isFunction(value.getClass())
          : members.stream().anyMatch(member -> holdsData(member, seen));
    } catch (JsonMappingException | RuntimeException unreadable) {
      return true; // It is of the JDK, or an ORM has yet to load it.
    }
  }

  /** Returns none unless the value is a bean. */
  private List<Object> propertiesOf(Object owner) throws JsonMappingException {
    List<Object> values = new ArrayList<>();
    if (owner == null) {
      return values;
    }

    SerializerProvider provider = mapper.getSerializerProviderInstance();
    Iterator<PropertyWriter> properties =
        provider.findValueSerializer(owner.getClass()).properties();
    while (properties.hasNext()) {
      AnnotatedMember member = properties.next().getMember();
      // A virtual property has no member that could be read.
      if (member instanceof AnnotatedField || member instanceof AnnotatedMethod) {
        values.add(member.getValue(owner));
      }
    }
    return values;
  }

  private static boolean mayBeData(Object value) {
    return value != null && !isFuture(value.getClass()) && !isFunction(value.getClass());
  }

  private static <T> Set<T> newIdentitySet() {
    return Collections.newSetFromMap(new IdentityHashMap<>());
  }

  private static Failure refusal(String message) {
    return Failures.create(FailureKind.SETTLED, message);
  }

  /** It is unchecked, because Jackson replaces an IOException without keeping it as the cause. */
  @SuppressWarnings("serial")
  private static final class Refused extends RuntimeException {
    Refused(Object work) {
      super("the result has a " + work.getClass().getName() + ", whose work may not have happened"
          + REMEDY);
    }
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

  /**
   * Writes a successful future as the application's mapper does, and refuses other work. In a bean
   * or a map with data, a function or a future is an offer, such as a refund, and not the work.
   */
  private final class Refusal extends JsonSerializer<Object> {
    @Override
    public void serialize(Object value, JsonGenerator output, SerializerProvider provider)
        throws IOException {
      ofAccepted(value, output).serialize(value, output, provider);
    }

    @Override
    public void serializeWithType(
        Object value, JsonGenerator output, SerializerProvider provider, TypeSerializer types)
        throws IOException {
      ofAccepted(value, output).serializeWithType(value, output, provider, types);
    }

    private JsonSerializer<Object> ofAccepted(Object value, JsonGenerator output)
        throws IOException {
      boolean isDone = isFuture(value.getClass()) && hasSucceeded(value);
      if (!isDone && (isLazy(value.getClass()) || !isBesideData(output.getOutputContext()))) {
        throw new Refused(value);
      }
      return mapper.getSerializerProviderInstance().findValueSerializer(value.getClass(), null);
    }
  }
}
