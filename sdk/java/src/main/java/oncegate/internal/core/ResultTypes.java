package oncegate.internal.core;

import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.deser.AbstractDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializer;
import com.fasterxml.jackson.databind.deser.DefaultDeserializationContext;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import oncegate.internal.core.Host.Answer;

/** Finds out before a step's work whether its declared result is data. */
final class ResultTypes {
  private static final String REMEDY = "; return an ID, or a record with the fields that you need";

  private final ObjectMapper mapper;
  private final Map<Type, Optional<Flaw>> flaws = new ConcurrentHashMap<>();

  /** An entity can be decoded, so a handler that only reads it may be correct. */
  record Flaw(boolean isEntity, String message) {}

  private interface WithoutClass {}

  private static final class WithoutCreator {
    private WithoutCreator(int first, int second) {}
  }

  ResultTypes(ObjectMapper mapper) {
    this.mapper = mapper;
  }

  Optional<Flaw> flawOf(Type declared) {
    return flaws.computeIfAbsent(declared, type -> examine(mapper.constructType(type)));
  }

  private Optional<Flaw> examine(JavaType type) {
    Optional<Flaw> undecodable = findUndecodable(type).map(name ->
        new Flaw(false, "the result has a " + name + ", which Jackson cannot decode" + REMEDY));
    return undecodable.or(() -> findEntity(type, new HashSet<>()).map(name -> new Flaw(true,
        "the result has the entity " + name + ", whose recorded copy is detached" + REMEDY)));
  }

  private Optional<String> findUndecodable(JavaType type) {
    if (isRefused(type)) {
      return Optional.of(type.getRawClass().getName());
    }
    JavaType content =
        type.hasRawClass(Optional.class) ? type.containedType(0) : type.getContentType();
    return Optional.ofNullable(content).filter(this::isRefused)
        .map(part -> part.getRawClass().getName());
  }

  /** A doubt refuses nothing, because it applies to every type and would stop every step. */
  private boolean isRefused(JavaType type) {
    return decodable(type) == Answer.NO;
  }

  Answer decodable(JavaType type) {
    if (!seemsDecodable(type)) {
      return Answer.NO;
    }
    if (showsUndecodableTypes()) {
      return Answer.YES;
    }
    Background.warnOnce("this version of Jackson, or the journal's mapper, does not show which"
        + " results it cannot decode, so such a result blocks its step after the work");
    return Answer.UNKNOWN;
  }

  /** An unknown deserializer may be the application's own, so only a probe can notice a change. */
  private boolean showsUndecodableTypes() {
    try {
      return !seemsDecodable(mapper.constructType(WithoutClass.class))
          && !seemsDecodable(mapper.constructType(WithoutCreator.class));
    } catch (RuntimeException refused) {
      return true; // The application's modules may reject every class that they do not know.
    }
  }

  private boolean seemsDecodable(JavaType type) {
    try {
      JsonDeserializer<?> decoder =
          ((DefaultDeserializationContext) mapper.getDeserializationContext())
              .createDummyInstance(mapper.getDeserializationConfig())
              .findRootValueDeserializer(type);
      if (decoder instanceof BeanDeserializer bean) {
        var creator = bean.getValueInstantiator();
        return creator.canInstantiate()
            || creator.canCreateFromBigDecimal() || creator.canCreateFromBigInteger();
      }
      return !(decoder instanceof AbstractDeserializer) || type.isTypeOrSuperTypeOf(String.class);
    } catch (JsonMappingException invalid) {
      return false;
    }
  }

  private Optional<String> findEntity(JavaType type, Set<JavaType> seen) {
    Class<?> raw = type.getRawClass();
    if (!seen.add(type) || Platform.host().hasOwnJson(raw)) {
      return Optional.empty();
    }
    if (Platform.host().isEntity(raw)) {
      return Optional.of(raw.getName());
    }

    List<JavaType> parts = new ArrayList<>(type.getBindings().getTypeParameters());
    if (type.isContainerType()) {
      parts.add(type.getContentType());
    } else if (!raw.isInterface()) {
      Reflection.fields(raw).stream()
          .filter(field -> !Modifier.isTransient(field.getModifiers()))
          .forEach(field -> parts.add(mapper.constructType(field.getGenericType())));
    }
    return parts.stream().flatMap(part -> findEntity(part, seen).stream()).findFirst();
  }
}
