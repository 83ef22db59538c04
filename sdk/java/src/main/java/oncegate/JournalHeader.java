package oncegate;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The content of an Idempotency-Journal request header. Times are in milliseconds. */
record JournalHeader(
    String key,
    String digest,
    long since,
    long retention,
    long provider,
    boolean isRestored,
    boolean isReleased,
    boolean wantsReport,
    boolean isRequired,
    String database,
    boolean isContinued,
    boolean isLost,
    boolean stores,
    Optional<Long> began,
    List<String> open,
    long finished,
    Optional<Decision> decision,
    boolean isVerified,
    String interrupt,
    String at) {
  static final String NAME = "idempotency-journal";

  private static final boolean IS_VERIFYING = "1".equals(System.getenv("ONCEGATE_VERIFY"));
  private static final Pattern IDENTIFIER = Pattern.compile("\"([ !#-\\[\\]-~]{1,128})\"");
  private static final Pattern NAMES = Pattern.compile("\"([ !#-\\[\\]-~]*)\"");
  private static final Pattern DATABASE = Pattern.compile("\"([A-Za-z0-9-]{0,128})\"");
  private static final Pattern INTEGER = Pattern.compile("([0-9]{1,15})");
  private static final Pattern FLAG = Pattern.compile("\\?([01])");
  private static final Pattern PARAMETER =
      Pattern.compile("; *([a-z*][a-z0-9_.*-]*)(?:=(\"(?:[^\"\\\\]|\\\\.)*+\"|[^;\", ]+))?");
  private static final Pattern ITEM = Pattern.compile(IDENTIFIER + "((?:" + PARAMETER + ")*+)");

  static JournalHeader parse(String header) {
    Matcher item = match(ITEM, header.strip(), "value");
    Map<String, String> given = new HashMap<>(Map.of("finished", "0"));
    PARAMETER.matcher(item.group(2)).results()
        .forEach(it -> given.put(it.group(1), it.group(2) == null ? "?1" : it.group(2)));
    Optional<Decision> decision = Optional.ofNullable(given.get("decision")).map(it -> new Decision(
        it,
        read(given, "step", IDENTIFIER),
        read(given, "start", IDENTIFIER),
        text(given, "result")));
    String provider = read(given, decision.isPresent() ? "remembered" : "provider", INTEGER);
    return new JournalHeader(
        item.group(1),
        read(given, "digest", IDENTIFIER),
        Long.parseLong(read(given, "since", INTEGER)),
        1000 * Long.parseLong(read(given, "retention", INTEGER)),
        1000 * Long.parseLong(provider),
        flag(given, "restored"),
        flag(given, "released"),
        flag(given, "report"),
        flag(given, "required"),
        optional(given, "database", DATABASE).orElse(""),
        flag(given, "continued"),
        flag(given, "lost"),
        flag(given, "stores"),
        optional(given, "began", INTEGER).map(Long::valueOf),
        optional(given, "open", NAMES).filter(names -> !names.isBlank())
            .map(names -> List.of(names.strip().split(" +"))).orElse(List.of()),
        Long.parseLong(read(given, "finished", INTEGER)),
        decision,
        IS_VERIFYING && flag(given, "verify"),
        text(given, "interrupt"),
        text(given, "at"));
  }

  /** Returns whether a header, which may be null, is valid and has the flag "required". */
  static boolean isRequiredBy(String header) {
    try {
      return header != null && header.contains("required") && parse(header).isRequired();
    } catch (JournalException malformed) {
      return false;
    }
  }

  static String randomId() {
    return UUID.randomUUID().toString().replace("-", "");
  }

  /** Returns whether oncegate knows that the journal exists, so that a new one would be wrong. */
  boolean demandsJournal() {
    return finished > 0 || !open.isEmpty() || !isLost && (began.isPresent() || isReleased);
  }

  boolean interrupts(String step, String point) {
    return isVerified && at.equals(step) && interrupt.equals(point);
  }

  /** The key has the form of a random UUID, which some providers require. */
  static String providerKey(String journalKey, long began, String step) {
    byte[] hash = Keys.sha256((journalKey + "\n" + began + "\n" + step).getBytes(UTF_8));
    hash[6] = (byte) (hash[6] & 0x0f | 0x40);
    hash[8] = (byte) (hash[8] & 0x3f | 0x80);
    ByteBuffer bits = ByteBuffer.wrap(hash);
    return new UUID(bits.getLong(), bits.getLong()).toString();
  }

  /** Returns the statement parameters of another attempt of the request. */
  Map<String, Object> newAttempt() {
    return new HashMap<>(Map.of(
        "key", key,
        "digest", digest,
        "since", since,
        "began", began.orElse(since),
        "retention_ms", retention,
        "expires_at", since + retention,
        "restored", isRestored ? 1 : 0,
        "attempt", randomId()));
  }

  private static Optional<String> optional(Map<String, String> given, String name, Pattern form) {
    return given.containsKey(name) ? Optional.of(read(given, name, form)) : Optional.empty();
  }

  private static boolean flag(Map<String, String> given, String name) {
    return given.containsKey(name) && read(given, name, FLAG).equals("1");
  }

  private static String text(Map<String, String> given, String name) {
    return given.getOrDefault(name, "").replace("\"", "");
  }

  private static String read(Map<String, String> given, String name, Pattern form) {
    return match(form, given.getOrDefault(name, ""), name).group(1);
  }

  private static Matcher match(Pattern form, String text, String part) {
    Matcher matcher = form.matcher(text);
    if (!matcher.matches()) {
      throw new JournalException("the Idempotency-Journal header has no valid " + part);
    }
    return matcher;
  }
}
