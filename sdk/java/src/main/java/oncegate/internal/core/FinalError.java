package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.NullNode;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/**
 * The content of a final error. It is stored as a JSON text sequence (RFC 7464), which no client
 * takes for a result.
 */
public record FinalError(String type, String message, Object data) {
  static final char RECORD_SEPARATOR = 0x1e;
  private static final int SHORT_MESSAGE_MAX = 256;

  /** Takes only the name of the class, because an exception's text and fields may hold secrets. */
  public static FinalError naming(Throwable error) {
    String type = error.getClass().getSimpleName();
    return new FinalError(type, "the work failed with " + type, null);
  }

  /** Returns nothing if the body is a result. */
  public static Optional<FinalError> parse(byte[] body) {
    if (body.length == 0 || body[0] != RECORD_SEPARATOR) {
      return Optional.empty();
    }
    JsonNode content = Json.parse(Arrays.copyOfRange(body, 1, body.length));
    String type = content.path("type").textValue();
    String message = content.path("message").textValue();
    Object data = Json.plain(content.get("data"));
    return type == null || message == null
        ? Optional.empty()
        : Optional.of(new FinalError(type, message, data));
  }

  /** Returns the bodies as which the error can be stored, largest first. */
  public List<byte[]> bodies(Values values) {
    int[] start = message.codePoints().limit(SHORT_MESSAGE_MAX).toArray();
    byte[] shortened = body(new String(start, 0, start.length), NullNode.getInstance());
    try {
      return List.of(body(message, values.encode(data)), shortened);
    } catch (IllegalArgumentException unencodable) {
      return List.of(body(message, NullNode.getInstance()), shortened);
    }
  }

  private byte[] body(String text, Object encoded) {
    byte[] content = Json.bytes(Map.of("type", type, "message", text, "data", encoded));
    return (RECORD_SEPARATOR + new String(content, UTF_8) + "\n").getBytes(UTF_8);
  }
}
