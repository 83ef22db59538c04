package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The content of an Idempotency-Journal request header. Times are in milliseconds. */
public record Header(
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
    boolean isMovable,
    Entry entry,
    boolean isContinued,
    boolean isLost,
    Optional<List<String>> started,
    boolean stores,
    Optional<Long> began,
    List<String> open,
    long finished,
    Optional<Decision> decision,
    boolean isVerified,
    String interrupt,
    String at) {
  public static final String NAME = "idempotency-journal";

  private static final boolean IS_VERIFYING = "1".equals(System.getenv("ONCEGATE_VERIFY"));
  private static final Pattern IDENTIFIER = Pattern.compile("\"([ !#-\\[\\]-~]{1,128})\"");
  private static final Pattern NAMES = Pattern.compile("\"([ !#-\\[\\]-~]*)\"");
  private static final Pattern DATABASE = Pattern.compile("\"([A-Za-z0-9-]{0,128})\"");
  private static final Pattern ENTRY = Pattern.compile("(always|ordinary|existing|known)");
  private static final Set<String> IGNORABLE = Set.of("began", "released", "finished");
  private static final Pattern INTEGER = Pattern.compile("([0-9]{1,15})");
  private static final Pattern FLAG = Pattern.compile("\\?([01])");
  private static final Pattern PARAMETER =
      Pattern.compile("; *([a-z*][a-z0-9_.*-]*)(?:=(\"(?:[^\"\\\\]|\\\\.)*+\"|[^;\", ]+))?");
  private static final Pattern ITEM = Pattern.compile(IDENTIFIER + "((?:" + PARAMETER + ")*+)");

  /** How a request with a required journal may enter. */
  public enum Entry {
    /** The journal is not required, or the header is that of a grant. */
    ABSENT,
    ALWAYS,
    ORDINARY,
    /** The attempt may only continue a journal that this request has begun. */
    EXISTING,
    KNOWN;

    public boolean needsPrefix() {
      return this == EXISTING || this == KNOWN;
    }
  }

  static Header parse(String header) {
    Matcher item = match(ITEM, header.strip(), "value");
    Map<String, String> given = parameters(item.group(2));
    Optional<Decision> decision = Optional.ofNullable(given.get("decision")).map(it -> new Decision(
        it,
        read(given, "step", IDENTIFIER),
        read(given, "start", IDENTIFIER),
        text(given, "result")));
    String provider = read(given, decision.isPresent() ? "remembered" : "provider", INTEGER);
    return new Header(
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
        flag(given, "movable"),
        entry(given),
        flag(given, "continued"),
        flag(given, "lost"),
        names(given, "started"),
        flag(given, "stores"),
        optional(given, "began", INTEGER).map(Long::valueOf),
        names(given, "open").orElse(List.of()),
        Long.parseLong(read(given, "finished", INTEGER)),
        decision,
        IS_VERIFYING && flag(given, "verify"),
        text(given, "interrupt"),
        text(given, "at"));
  }

  /** Returns nothing if the header is null or malformed. */
  static Optional<Header> parseIfValid(String header) {
    try {
      return Optional.ofNullable(header).map(Header::parse);
    } catch (Failure malformed) {
      return Optional.empty();
    }
  }

  public static boolean isRequiredBy(String header) {
    return parseIfValid(header).filter(Header::isRequired).isPresent();
  }

  public static Entry entryOf(String header) {
    return parseIfValid(header).map(Header::entry).orElse(Entry.ABSENT);
  }

  static String randomId() {
    return UUID.randomUUID().toString().replace("-", "");
  }

  /** Returns whether oncegate knows that the journal exists, so that a new one would be wrong. */
  boolean demandsJournal() {
    boolean isReported = finished > 0 || !open.isEmpty();
    return entry == Entry.EXISTING || isReported || !isLost && (began.isPresent() || isReleased);
  }

  /** Returns whether a lost request may have started the step in its former database. */
  boolean mayHaveStarted(String step) {
    return started.map(names -> names.contains(step)).orElse(true);
  }

  Pin pin() {
    return new Pin(database, isMovable);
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

  private static Map<String, String> parameters(String text) {
    Map<String, String> given = new HashMap<>();
    PARAMETER.matcher(text).results()
        .forEach(it -> given.put(it.group(1), it.group(2) == null ? "?1" : it.group(2)));

    // Such a parameter only makes a library that does not know `entry` require its journal.
    String ignored = text(given, "ignore");
    if (IGNORABLE.contains(ignored)) {
      given.remove(ignored);
    }
    given.putIfAbsent("finished", "0");
    return given;
  }

  private static Entry entry(Map<String, String> given) {
    if (!flag(given, "required") || !given.containsKey("entry")) {
      return Entry.ABSENT;
    }
    return Entry.valueOf(read(given, "entry", ENTRY).toUpperCase(Locale.ROOT));
  }

  private static Optional<List<String>> names(Map<String, String> given, String name) {
    return optional(given, name, NAMES)
        .map(names -> names.isBlank() ? List.of() : List.of(names.strip().split(" +")));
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
      throw Failures.of("the Idempotency-Journal header has no valid " + part);
    }
    return matcher;
  }
}
