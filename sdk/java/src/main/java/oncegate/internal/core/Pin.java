package oncegate.internal.core;

/**
 * The identity of the only database that may run a request. It is movable if no attempt can have
 * run, so that a short pin of MariaDB is not kept.
 */
record Pin(String identity, boolean isMovable) {
  /** Returns which form of the {@link Identity} a statement compares with the pin. */
  boolean isShort(boolean isMySql) {
    return isMySql ? isOfOlderMariaDb() : parts() != 5;
  }

  boolean matches(String actual) {
    boolean mayBeShort = parts() == 4 || isOfOlderMariaDb();
    return actual.equals(identity)
        || mayBeShort && actual.replaceFirst("-[^-]*$", "").equals(identity);
  }

  private boolean isOfOlderMariaDb() {
    return parts() == 3 && !isMovable;
  }

  /** The sign of a negative system identifier separates nothing. */
  private int parts() {
    return identity.split("--?", -1).length;
  }
}
