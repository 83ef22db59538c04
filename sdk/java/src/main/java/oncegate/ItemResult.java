package oncegate;

/** What {@link Operation#execute} returned or threw for an item. The other component is null. */
public record ItemResult<T>(Outcome<T> outcome, Exception error) {}
