package oncegate.internal.legacy;

import java.util.Locale;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;

/** Decides which fields of one exception are secrets. */
final class Redaction {
  /** The contract's rule for credentials, over a name's lowercase letters and digits. */
  private static final Pattern SECRET = Pattern.compile(
      "secret|passw|passphrase|credential|cookie|(api|private|access|signing)key"
          + "|(token|header)s?$|^auth$|authorization$");
  /** No client stores these names, whatever the error and the policy. */
  private static final Pattern LISTED = Pattern.compile(
      "(http)?x?(password|secret|(set)?cookie|(proxy)?authorization"
          + "|(api|private)key|(access|auth|refresh)token)");
  /** The rule of 0.5.0. Programs of that time may read any other field. */
  private static final Pattern EARLIER_SECRET =
      Pattern.compile("apikey|secret|password|credential|header|cookie|^auth(orization)?$|token$");
  private static final Pattern HEADERS = Pattern.compile("headers?$");

  private final boolean isStrict;
  private final boolean isStored;
  private final Set<String> removed = new TreeSet<>();

  /** It is strict if the journal is required. */
  Redaction(boolean isStrict) {
    this(isStrict, true);
  }

  private Redaction(boolean isStrict, boolean isStored) {
    this.isStrict = isStrict;
    this.isStored = isStored;
  }

  /** Returns the rule for a copy that is not stored. */
  static Redaction keepingListed() {
    return new Redaction(false, false);
  }

  static boolean isListed(String field) {
    return LISTED.matcher(letters(field)).matches();
  }

  private static String letters(String field) {
    return field.toLowerCase(Locale.ROOT).replaceAll("[^a-z0-9]", "");
  }

  boolean removes(String field) {
    String name = letters(field);
    boolean looksSecret =
        SECRET.matcher(name).find() && (isStrict || EARLIER_SECRET.matcher(name).find());
    boolean isSecret = isListed(field) ? isStored : looksSecret;
    if (isSecret && !HEADERS.matcher(name).find()) {
      removed.add(field);
    }
    return isSecret;
  }

  /** Returns what to log if a handler may miss something. */
  Optional<String> warning(Throwable error) {
    return removed.isEmpty() ? Optional.empty() : Optional.of("the recorded copy of "
        + error.getClass().getName() + " lacks the fields " + removed + ", which are named like"
        + " credentials; if the handler needs them, throw a FinalException with that data");
  }
}
