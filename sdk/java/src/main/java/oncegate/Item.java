package oncegate;

/** One message of a batch. */
public record Item<P>(Object key, P payload) {}
