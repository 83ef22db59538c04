package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import oncegate.internal.core.Json;
import oncegate.internal.core.Routes;
import org.junit.jupiter.api.Test;

/** The rules that the clients of every language share. */
class VectorsTest {
  @Test
  void routesMatchAsInThePolicy() throws IOException {
    for (JsonNode vector : read("routes").get("cases")) {
      Routes routes = Routes.parse(List.of(vector.get("route").asText()));
      for (String context : List.of("", "/shop/v1")) {
        String path = context + vector.get("path").asText();
        boolean matches = routes.matches(vector.get("method").asText(), path, context);
        assertEquals(vector.get("matches").asBoolean(), matches, vector.toString());
      }
    }
    assertFalse(Routes.parse(List.of("POST /a/{*rest}")).matches("POST", "/a/..;x/admin", ""));
  }

  @Test
  void invalidRoutesAreRefused() throws IOException {
    for (JsonNode route : read("routes").get("invalid")) {
      assertThrows(IllegalArgumentException.class, () -> Routes.parse(List.of(route.asText())));
    }
    assertThrows(IllegalArgumentException.class, () -> Routes.parse(List.of()));
  }

  private static JsonNode read(String name) throws IOException {
    return Json.parse(Files.readAllBytes(Path.of("../tests/vectors", name + ".json")));
  }
}
