package oncegate;

import java.lang.reflect.Type;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import oncegate.internal.core.ErrorPolicy;
import oncegate.internal.core.Json;
import oncegate.internal.core.Keys;
import oncegate.internal.core.Platform;
import oncegate.internal.core.Values;

/**
 * Runs work at most once per key. Instances are immutable: each setting returns a copy.
 *
 * <p>A key is a string, an integer or a {@link java.util.UUID}; 42 and "42" are one key. The
 * payload describes the work, and the same key with another payload is rejected. An invalid key
 * type or payload causes an {@link IllegalArgumentException} before the claim.
 *
 * @param <T> the type of the results
 */
public final class Operation<T> {
  private final Protocol protocol;
  private final Results results;
  private final Map<String, Object> name;
  private final Map<String, Object> terms;
  private final ErrorPolicy policy;
  /** Null unless the work declares a journal. */
  private final Journal journal;
  private final boolean isOutsideTransaction;

  /** How an operation converts its values. */
  record Results(Values values, Type type, boolean hasDefaultMapper) {}

  Operation(Protocol protocol, Results results, String name) {
    this(protocol, results, Map.of("operation", name), Map.of(), ErrorPolicy.NONE, null, false);
  }

  private Operation(
      Protocol protocol,
      Results results,
      Map<String, Object> name,
      Map<String, Object> terms,
      ErrorPolicy policy,
      Journal journal,
      boolean isOutsideTransaction) {
    this.protocol = protocol;
    this.results = results;
    this.name = name;
    this.terms = terms;
    this.policy = policy;
    this.journal = journal;
    this.isOutsideTransaction = isOutsideTransaction;
  }

  /** Declares the journal that the work begins, as {@code journal = "required"} demands. */
  public Operation<T> journal(Journal declared) {
    Objects.requireNonNull(declared, "declared");
    return new Operation<>(protocol, results, name, terms, policy, declared, isOutsideTransaction);
  }

  /**
   * Lets a run begin inside a Spring transaction. It declares that the work writes nothing in that
   * transaction, whose rollback would keep the stored result.
   */
  public Operation<T> outsideTransaction() {
    return new Operation<>(protocol, results, name, terms, policy, journal, true);
  }

  /** Overrides the operation's lease. */
  public Operation<T> lease(Duration lease) {
    return withTerm("lease", lease.toMillis() + "ms");
  }

  /** Shortens the operation's retention. */
  public Operation<T> retention(Duration retention) {
    return withTerm("retention", retention.toMillis() + "ms");
  }

  /** Opts out of takeover. */
  public Operation<T> failClosed() {
    return withTerm("on_unknown", "fail_closed");
  }

  /** Sets the values of the operation's {@code scope_by} fields. */
  public Operation<T> subAccount(String... fields) {
    return copy(Json.with(name, Map.of("sub_account", List.of(fields))), terms, policy);
  }

  /**
   * Treats an exception class like {@link NothingSentException}, so it must prove that nothing was
   * sent, which a {@link java.net.ConnectException} does not. The closest class decides.
   */
  public Operation<T> releaseOn(Class<? extends Exception> type) {
    return copy(name, terms, policy.with(type, NothingSentException::new));
  }

  /** Stores an exception class as a {@link FinalException} that has only its simple name. */
  public Operation<T> finalOn(Class<? extends Exception> type) {
    return copy(name, terms, policy.with(type, FinalException::of));
  }

  /**
   * Calls the work on this thread unless the key has run, and returns the result. The first caller
   * also gets the decoded result, so it sees what a replay would. A result that JSON cannot
   * hold, such as a future, a publisher or a stream, leaves the outcome unknown. The default mapper
   * refuses such a type before the claim.
   *
   * @throws E from the work, which leaves the outcome unknown unless the policy says otherwise
   * @throws FinalException if the work failed with one, now or earlier
   * @throws OncegateException if the key cannot run or its result cannot be stored
   */
  public <E extends Exception> T run(Object key, Object payload, Work<T, E> work) throws E {
    return execute(key, payload, work).value();
  }

  /** Like {@link #run}, and also tells whether the result was replayed. */
  public <E extends Exception> Outcome<T> execute(Object key, Object payload, Work<T, E> work)
      throws E {
    return declared().job(protocol, key, payload).run(work);
  }

  /**
   * Runs each item like {@link #execute}, one at a time on this thread, and returns the results in
   * order. Up to 256 items are claimed together. If the thread is interrupted, the client is closed
   * or the JVM shuts down, those that have not started are released and fail as unavailable.
   */
  public <P> List<ItemResult<T>> runBatch(List<Item<P>> items, ItemWork<P, T> work) {
    Protocol batching = protocol.batching();
    Operation<T> declared = declared();
    return Batch.run(
        batching, items, item -> declared.job(batching, item.key(), item.payload()), work);
  }

  /** Adds the database's present identity to the claim. */
  private Operation<T> declared() {
    return journal == null
        ? this
        : copy(name, Json.with(terms, journal.store.declaration()), policy);
  }

  private Job<T> job(Protocol calls, Object key, Object payload) {
    Values values = results.values();
    // An application's mapper may have a serializer for the class that the work returns.
    if (results.hasDefaultMapper()) {
      values.checkResultType(results.type());
    }
    boolean isExempt = isOutsideTransaction || calls.sender() instanceof InMemorySender;
    if (!isExempt && Platform.host().mayRollBack()) {
      throw new OncegateException("the operation " + name.get("operation") + " runs inside a"
          + " transaction, whose rollback would undo the work's writes but keep its stored result;"
          + " let the work commit its own transaction, or call outsideTransaction() if it writes"
          + " nothing in this one");
    }

    List<Map<String, Object>> names =
        Keys.forms(key).stream().map(form -> Json.with(name, Map.of("key", form))).toList();
    Map<String, Object> content = Json.with(terms, Map.of("payload", values.payload(payload)));
    return new Job<>(new Claim(calls, names, content, "", ""), values, results.type(), policy);
  }

  private Operation<T> withTerm(String term, String value) {
    return copy(name, Json.with(terms, Map.of(term, value)), policy);
  }

  private Operation<T> copy(
      Map<String, Object> newName, Map<String, Object> newTerms, ErrorPolicy newPolicy) {
    return new Operation<>(
        protocol, results, newName, newTerms, newPolicy, journal, isOutsideTransaction);
  }

  /** The work of a key. */
  @FunctionalInterface
  public interface Work<T, E extends Exception> {
    T run(Grant grant) throws E;
  }

  /** The work of each item of a batch. */
  @FunctionalInterface
  public interface ItemWork<P, T> {
    T run(Grant grant, P payload) throws Exception;
  }
}
