package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import oncegate.internal.core.FinalRules;
import oncegate.internal.core.Json;
import oncegate.internal.core.Routes;
import oncegate.internal.core.Values;
import oncegate.internal.legacy.CopyRules;
import org.junit.jupiter.api.Test;

/** The rules that the clients of every language share. */
class VectorsTest {
  @SuppressWarnings("serial")
  static final class Refused extends Exception {
    final Map<String, String> details = new HashMap<>();
    List<List<String>> pairs;
  }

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

  @Test
  void credentialsAreRemovedFromAnError() throws IOException {
    Refused error = new Refused();
    read("redaction").get("kept").forEach(name -> error.details.put(name.asText(), "value"));
    Map<String, String> kept = Map.copyOf(error.details);
    read("redaction").get("dropped").forEach(name -> error.details.put(name.asText(), "value"));

    Values values = Journal.withoutDatabase().store.errorValues();
    FinalRules rules = CopyRules.add(new FinalRules(null), Refused.class, it -> true);
    String stored = rules.describe(error, 0, values, true, warning -> {}).orElseThrow();
    var copy = (Refused) rules.rebuild(stored, false, values).orElseThrow();
    assertEquals(kept, copy.details);
  }

  @Test
  void listedNamesAreNeverStored() throws IOException {
    Values values = Journal.withoutDatabase().store.errorValues();
    FinalRules rules = CopyRules.add(new FinalRules(null), Refused.class, it -> true);
    for (JsonNode name : read("redaction").get("listed")) {
      Refused error = new Refused();
      error.details.put(name.asText(), "hidden");
      error.pairs = List.of(List.of(name.asText(), "hidden"));

      String stored = rules.describe(error, 0, values, false, warning -> {}).orElseThrow();
      assertFalse(stored.contains("hidden"), stored);
    }
  }

  private static JsonNode read(String name) throws IOException {
    return Json.parse(Files.readAllBytes(Path.of("../tests/vectors", name + ".json")));
  }
}
