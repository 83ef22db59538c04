package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.NullNode;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/**
 * A failure that is stored, such as a declined card. If the work throws one, this run and every
 * replay throw one with the same type, message and data.
 */
public final class FinalException extends RuntimeException {
  private static final long serialVersionUID = 1;

  // It is stored as a JSON text sequence (RFC 7464), which no client takes for a result.
  private static final String MEDIA_TYPE = "application/vnd.oncegate.error+json-seq";
  static final char RECORD_SEPARATOR = 0x1e;
  private static final int SHORT_MESSAGE_MAX = 256;

  private final String type;
  private final transient Object data;
  private final boolean replayed;

  /** The type is a short name such as "CardDeclined". The data may be null. */
  public FinalException(String type, String message, Object data) {
    this(type, message, data, false);
  }

  private FinalException(String type, String message, Object data, boolean replayed) {
    super(Objects.requireNonNullElse(message, ""));
    this.type = Objects.requireNonNull(type, "type");
    this.data = data;
    this.replayed = replayed;
  }

  public String type() {
    return type;
  }

  /** Returns the data. Once it is stored, it consists of maps, lists and scalars. */
  public Object data() {
    return data;
  }

  /** Returns whether an earlier call ran the work. */
  public boolean replayed() {
    return replayed;
  }

  FinalException causedBy(Throwable error) {
    initCause(error);
    return this;
  }

  static FinalException of(Throwable error) {
    return new FinalException(error.getClass().getSimpleName(), error.getMessage(), null);
  }

  /** Returns the error in a stored body, or null if the body is a result. */
  static FinalException parse(byte[] body, boolean replayed) {
    if (body.length == 0 || body[0] != RECORD_SEPARATOR) {
      return null;
    }
    JsonNode content = Json.parse(Arrays.copyOfRange(body, 1, body.length));
    String type = content.path("type").textValue();
    String message = content.path("message").textValue();
    Object data = Json.plain(content.get("data"));
    return type == null || message == null
        ? null
        : new FinalException(type, message, data, replayed);
  }

  /** Returns the bodies as which the error can be stored, largest first. */
  List<byte[]> bodies(Values values) {
    int[] start = getMessage().codePoints().limit(SHORT_MESSAGE_MAX).toArray();
    byte[] shortened = body(new String(start, 0, start.length), NullNode.getInstance());
    try {
      return List.of(body(getMessage(), values.encode(data)), shortened);
    } catch (IllegalArgumentException unencodable) {
      return List.of(body(getMessage(), NullNode.getInstance()), shortened);
    }
  }

  static Map<String, Object> outcome(byte[] body) {
    List<List<String>> headers = List.of(List.of("content-type", MEDIA_TYPE));
    return Map.of("response", Map.of("status", 200, "headers", headers, "body_base64", body));
  }

  private byte[] body(String message, Object encoded) {
    byte[] content = Json.bytes(Map.of("type", type, "message", message, "data", encoded));
    return (RECORD_SEPARATOR + new String(content, UTF_8) + "\n").getBytes(UTF_8);
  }
}
