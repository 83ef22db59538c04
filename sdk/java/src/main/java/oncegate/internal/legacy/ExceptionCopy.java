package oncegate.internal.legacy;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.lang.System.Logger.Level;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.reflect.Constructor;
import java.lang.reflect.Field;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import oncegate.internal.core.Background;
import oncegate.internal.core.FinalError;
import oncegate.internal.core.Json;
import oncegate.internal.core.Reflection;
import oncegate.internal.core.Session;
import oncegate.internal.core.Values;
import oncegate.internal.hosts.StripeObjects;

/**
 * Saves an exception's fields as JSON, and restores them. As in Java's serialization, the class's
 * own constructors do not run, since nothing says which field an argument sets.
 */
final class ExceptionCopy {
  static final String CLASS = "java_class";

  /** The fields that hold the request or its client, which are no part of the error. */
  private static final Pattern CONTEXT =
      Pattern.compile("(?i)(request|^req)_?(body|params|data|payload)?$|(config|options|client)$");
  // Three escaped messages and the fields fit into a stored error.
  private static final int MESSAGE_MAX = 1000;
  private static final int FIELDS_MAX = 24 << 10;

  private ExceptionCopy() {}

  static FinalError save(Throwable error, Values values, Redaction redaction) {
    ObjectNode data = JsonNodeFactory.instance.objectNode();
    data.put(CLASS, error.getClass().getName()).put("message", shorten(detailMessage(error)));
    Session.sqlCause(error)
        .ifPresent(it -> data.putObject("sql").put("message", shorten(it.getMessage()))
            .put("state", it.getSQLState()).put("code", it.getErrorCode()));
    ObjectNode fields = data.putObject("fields");
    ObjectNode enums = data.putObject("enums");
    for (Field field : Reflection.fields(error.getClass())) {
      try {
        Object value = valueToCopy(error, field, redaction);
        if (value != null) {
          JsonNode content = Json.parse(Json.bytes(values.encode(value)));
          // 3-D Secure needs the client secret in the provider's response.
          boolean isResponse = StripeObjects.isStripes(value.getClass());
          fields.putIfAbsent(field.getName(), isResponse ? content : redact(content, redaction));
        }
        if (value instanceof Enum<?> constant && !field.getType().isEnum()) {
          enums.put(field.getName(), constant.getDeclaringClass().getName());
        }
      } catch (IllegalAccessException | IllegalArgumentException | StackOverflowError cause) {
        Background.LOG.log(Level.DEBUG, "the field " + field + " is not recorded", cause);
      }
    }
    while (Json.bytes(fields).length > FIELDS_MAX) {
      fields.remove(Collections.max(names(fields),
          (a, b) -> Json.bytes(fields.get(a)).length - Json.bytes(fields.get(b)).length));
    }
    return new FinalError(error.getClass().getSimpleName(), shorten(error.getMessage()), data);
  }

  static Optional<Throwable> restore(Class<?> type, JsonNode data, Values values) {
    try {
      Throwable copy = allocate(type, data.path("message").textValue(), data.path("sql"));
      for (Field field : Reflection.fields(type)) {
        if (data.path("fields").has(field.getName())) {
          restore(copy, field, data, values);
        }
      }
      copy.getMessage(); // This throws if it needs a field that is missing.
      return Optional.of(copy);
    } catch (ReflectiveOperationException | RuntimeException cause) {
      Background.LOG.log(Level.WARNING, type.getName() + " is thrown as a FinalException", cause);
      return Optional.empty();
    }
  }

  /** Returns whether the copy has lost a field that was meant to be kept. */
  static boolean lacksData(Throwable original, Throwable copy) {
    try {
      for (Field field : Reflection.fields(original.getClass())) {
        if (valueToCopy(original, field, new Redaction(true)) != null && field.get(copy) == null) {
          return true;
        }
      }
      return false;
    } catch (IllegalAccessException unreadable) {
      return true;
    }
  }

  private static Object valueToCopy(Throwable error, Field field, Redaction redaction)
      throws IllegalAccessException {
    Object value = field.get(error);
    boolean isLeftOut = value == null || value instanceof Throwable
        || CONTEXT.matcher(field.getName()).find() || redaction.removes(field.getName());
    return isLeftOut ? null : value;
  }

  private static void restore(Throwable copy, Field field, JsonNode data, Values values)
      throws IllegalAccessException {
    // An interface, such as Spring's HttpStatusCode, does not tell which enum a constant is from.
    String name = data.path("enums").path(field.getName()).asText();
    Class<?> named = Reflection.find(name, copy.getClass().getClassLoader());
    boolean isEnum = named != null && named.isEnum() && field.getType().isAssignableFrom(named);
    try {
      byte[] json = Json.bytes(data.path("fields").get(field.getName()));
      field.set(copy, values.decode(json, isEnum ? named : field.getGenericType()));
    } catch (IllegalArgumentException cause) {
      Background.LOG.log(Level.DEBUG, "the field " + field + " is not restored", cause);
    }
  }

  private static Throwable allocate(Class<?> type, String message, JsonNode sql)
      throws ReflectiveOperationException {
    String state = sql.path("state").textValue();
    int code = sql.path("code").asInt();
    if (SQLException.class.isAssignableFrom(type)) {
      var base = SQLException.class.getConstructor(String.class, String.class, int.class);
      return construct(type, base, message, state, code);
    }
    Throwable cause =
        sql.isObject() ? new SQLException(sql.path("message").textValue(), state, code) : null;
    var base = Throwable.class.getConstructor(String.class, Throwable.class);
    return construct(type, base, message, cause);
  }

  /** The JDK exports this factory for serialization libraries, in the module jdk.unsupported. */
  private static Throwable construct(Class<?> type, Constructor<?> base, Object... arguments)
      throws ReflectiveOperationException {
    Class<?> factories = Class.forName("sun.reflect.ReflectionFactory");
    Object factory = Reflection.call(factories, "getReflectionFactory");
    Object constructor = Reflection.call(factory, "newConstructorForSerialization", type, base);
    return (Throwable) ((Constructor<?>) constructor).newInstance(arguments);
  }

  /** Returns the message without what a library's getMessage adds, and would add again. */
  private static String detailMessage(Throwable error) {
    Class<?> top = error.getClass();
    while (!Reflection.isOfJdk(top.getSuperclass())) {
      top = top.getSuperclass();
    }
    try {
      return (String) MethodHandles.privateLookupIn(top, MethodHandles.lookup())
          .findSpecial(top.getSuperclass(), "getMessage", MethodType.methodType(String.class), top)
          .invoke(error);
    } catch (Throwable inaccessible) {
      return error.getMessage();
    }
  }

  private static JsonNode redact(JsonNode content, Redaction redaction) {
    if (content instanceof ObjectNode object) {
      object.remove(names(object).stream().filter(redaction::removes).toList());
    } else {
      content.forEach(item -> redactPair(item, redaction));
    }
    content.forEach(member -> redact(member, redaction));
    return content;
  }

  /** Headers are often a list of pairs. */
  private static void redactPair(JsonNode item, Redaction redaction) {
    String name = item.path(0).asText();
    if (item instanceof ArrayNode pair && pair.size() == 2
        && Redaction.isListed(name) && redaction.removes(name)) {
      pair.set(1, pair.nullNode());
    }
  }

  private static List<String> names(JsonNode object) {
    List<String> names = new ArrayList<>();
    object.fieldNames().forEachRemaining(names::add);
    return names;
  }

  private static String shorten(String text) {
    boolean fits = text == null || text.codePointCount(0, text.length()) <= MESSAGE_MAX;
    return fits ? text : text.substring(0, text.offsetByCodePoints(0, MESSAGE_MAX));
  }
}
