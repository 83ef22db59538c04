package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.JavaType;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.JsonSerializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationConfig;
import com.fasterxml.jackson.databind.SerializerProvider;
import com.fasterxml.jackson.databind.module.SimpleDeserializers;
import com.fasterxml.jackson.databind.module.SimpleModule;
import com.fasterxml.jackson.databind.module.SimpleSerializers;
import java.io.IOException;

/**
 * Converts the objects of Stripe's library with that library. Jackson would follow their getters to
 * the last response and to the request options, which hold the API key.
 */
@SuppressWarnings("serial")
final class StripeObjects extends SimpleModule {
  private static final ObjectMapper BEANS = Values.defaultMapper();

  StripeObjects() {
    super("oncegate-stripe");
    setSerializers(new SimpleSerializers() {
      @Override
      public JsonSerializer<?> findSerializer(
          SerializationConfig config, JavaType type, BeanDescription bean) {
        return isStripes(type.getRawClass()) ? new Writer() : null;
      }
    });
    setDeserializers(new SimpleDeserializers() {
      @Override
      public JsonDeserializer<?> findBeanDeserializer(
          JavaType type, DeserializationConfig config, BeanDescription bean) {
        return isStripes(type.getRawClass()) ? new Reader(type.getRawClass()) : null;
      }
    });
  }

  private static boolean isStripes(Class<?> type) {
    return type != null && (type.getName().equals("com.stripe.model.StripeObject")
        || isStripes(type.getSuperclass()));
  }

  private static final class Writer extends JsonSerializer<Object> {
    @Override
    public void serialize(Object value, JsonGenerator output, SerializerProvider provider)
        throws IOException {
      String indented = (String) Reflection.call(value, "toJson");
      provider.defaultSerializeValue(Json.parse(indented.getBytes(UTF_8)), output);
    }
  }

  private static final class Reader extends JsonDeserializer<Object> {
    private final Class<?> type;

    Reader(Class<?> type) {
      this.type = type;
    }

    @Override
    public Object deserialize(JsonParser input, DeserializationContext context) throws IOException {
      JsonNode content = context.readTree(input);
      if (content.has("lastResponse")) { // Release 0.4.0 recorded it as a bean.
        return BEANS.treeToValue(content, type);
      }
      try {
        Class<?> owner = Class.forName("com.stripe.net.ApiResource", true, type.getClassLoader());
        Object gson = owner.getField("GSON").get(null);
        return Reflection.call(gson, "fromJson", content.toString(), type);
      } catch (ReflectiveOperationException unsupported) {
        throw new IOException(unsupported);
      }
    }
  }
}
