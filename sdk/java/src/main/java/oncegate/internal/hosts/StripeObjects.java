package oncegate.internal.hosts;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import oncegate.internal.core.Reflection;
import oncegate.internal.core.Values;

/**
 * Converts the objects of Stripe's library with that library. Jackson would follow their getters to
 * the last response and to the request options, which hold the API key.
 */
@SuppressWarnings("serial")
public final class StripeObjects extends ForeignJson {
  private static final ObjectMapper BEANS = Values.defaultMapper();

  public StripeObjects() {
    super("oncegate-stripe");
  }

  public static boolean isStripes(Class<?> type) {
    return Reflection.isA(type, "com.stripe.model.StripeObject");
  }

  @Override
  boolean converts(Class<?> type) {
    return isStripes(type);
  }

  @Override
  String write(Object value) {
    return (String) Reflection.call(value, "toJson");
  }

  @Override
  Object read(JsonNode content, Class<?> type) throws IOException, ReflectiveOperationException {
    if (content.has("lastResponse")) { // The row holds the object as a bean.
      return BEANS.treeToValue(content, type);
    }
    Class<?> owner = Class.forName("com.stripe.net.ApiResource", true, type.getClassLoader());
    Object gson = owner.getField("GSON").get(null);
    return Reflection.call(gson, "fromJson", content.toString(), type);
  }
}
