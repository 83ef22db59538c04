package oncegate.internal.core;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.databind.BeanDescription;
import com.fasterxml.jackson.databind.DeserializationConfig;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.deser.AbstractDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializer;
import com.fasterxml.jackson.databind.deser.BeanDeserializerModifier;
import com.fasterxml.jackson.databind.deser.std.NullifyingDeserializer;
import com.fasterxml.jackson.databind.module.SimpleModule;
import oncegate.internal.core.Host.Answer;
import org.junit.jupiter.api.Test;

/** A private part of Jackson that has changed must give "unknown", and never a guess. */
class ResultTypesTest {
  record Receipt(String id) {}

  @Test
  void knownDeserializersGiveAnAnswer() {
    assertEquals(Answer.YES, decodable(Values.defaultMapper(), Receipt.class));
    assertEquals(Answer.NO, decodable(Values.defaultMapper(), Runnable.class));
  }

  @Test
  void typeIsUnknownIfJacksonHasOtherDeserializers() {
    String log = Warnings.during(() -> {
      assertEquals(Answer.UNKNOWN, decodable(without(AbstractDeserializer.class), Runnable.class));
      assertEquals(Answer.UNKNOWN, decodable(without(BeanDeserializer.class), Receipt.class));
    });
    assertTrue(log.contains("this version of Jackson"), log);
  }

  private static Answer decodable(ObjectMapper mapper, Class<?> type) {
    return new ResultTypes(mapper).decodable(mapper.constructType(type));
  }

  private static ObjectMapper without(Class<?> known) {
    var replacement = new BeanDeserializerModifier() {
      @Override
      public JsonDeserializer<?> modifyDeserializer(
          DeserializationConfig config, BeanDescription bean, JsonDeserializer<?> decoder) {
        return known.isInstance(decoder) ? NullifyingDeserializer.instance : decoder;
      }
    };
    return new ObjectMapper()
        .registerModule(new SimpleModule().setDeserializerModifier(replacement));
  }
}
