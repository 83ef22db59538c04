package oncegate;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import oncegate.internal.core.FinalError;

/**
 * A failure that is stored, such as a declined card. If the work throws one, this run and every
 * replay throw one with the same type, message and data.
 */
public final class FinalException extends RuntimeException {
  private static final long serialVersionUID = 1;

  private static final String MEDIA_TYPE = "application/vnd.oncegate.error+json-seq";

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
    return of(FinalError.naming(error), false);
  }

  /** Returns the error in a stored body, or null if the body is a result. */
  static FinalException parse(byte[] body, boolean replayed) {
    return FinalError.parse(body).map(content -> of(content, replayed)).orElse(null);
  }

  static FinalException of(FinalError content, boolean replayed) {
    return new FinalException(content.type(), content.message(), content.data(), replayed);
  }

  FinalError content() {
    return new FinalError(type, getMessage(), data);
  }

  static Map<String, Object> outcome(byte[] body) {
    List<List<String>> headers = List.of(List.of("content-type", MEDIA_TYPE));
    return Map.of("response", Map.of("status", 200, "headers", headers, "body_base64", body));
  }
}
