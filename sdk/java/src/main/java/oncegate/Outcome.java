package oncegate;

/** The result of a key, and whether an earlier call ran the work. */
public record Outcome<T>(T value, boolean replayed) {}
