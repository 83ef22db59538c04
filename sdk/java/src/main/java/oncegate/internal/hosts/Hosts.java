package oncegate.internal.hosts;

import java.util.Optional;
import java.util.stream.Stream;
import javax.sql.DataSource;
import oncegate.internal.core.Carrier;
import oncegate.internal.core.Host;
import oncegate.internal.core.Step;
import oncegate.internal.core.Temporary;

/** Passes each of the core's questions to the framework, driver or ORM that can answer it. */
public class Hosts implements Host {
  @Override
  public Answer owns() {
    if (!Spring.IS_PRESENT) {
      return Answer.UNKNOWN;
    }
    return Spring.isInTransaction() ? Answer.NO : Answer.YES;
  }

  @Override
  public Answer wrote() {
    return Jpa.wrote();
  }

  @Override
  public Answer timedOut(Throwable error) {
    return Timeouts.timedOut(error);
  }

  @Override
  public boolean isTimeout(Class<?> type) {
    return Timeouts.isClassOf(type);
  }

  @Override
  public Answer failed(Throwable error) {
    return Denial.failed(error);
  }

  @Override
  public Object requestAttribute(String name) {
    return Spring.requestAttribute(name);
  }

  @Override
  public String foreignTransactionAdvice() {
    return "a transaction is open around the step; " + SpringCarrier.REMEDY
        + ", or make the transaction a step with @JournalStep or withCalls";
  }

  @Override
  public Carrier carrier(Step transaction) {
    return new SpringCarrier(transaction);
  }

  @Override
  public Driver driver() {
    return new Pooler();
  }

  @Override
  public DataSource unwrap(DataSource source) {
    return Spring.unwrap(source);
  }

  @Override
  public Optional<Usage> usage(DataSource source) {
    return Hikari.usage(source);
  }

  @Override
  public Optional<Temporary.Status> statusOf(Object value) {
    return HttpClients.statusOf(value);
  }

  @Override
  public Stream<Throwable> translations(Throwable error) {
    return Spring.translations(error);
  }

  /** The servlet API is optional, hence the name. */
  @Override
  public boolean isWrapper(Throwable error) {
    return error.getClass().getName().equals("jakarta.servlet.ServletException");
  }

  @Override
  public boolean isEntity(Class<?> type) {
    return Jpa.isEntity(type);
  }

  @Override
  public boolean hasOwnJson(Class<?> type) {
    return StripeObjects.isStripes(type);
  }

  @Override
  public boolean isLazy(Class<?> type) {
    return LazyTypes.isLazy(type);
  }

  @Override
  public boolean mayRollBack() {
    return Spring.isUndecided() && !Spring.isReadOnly() && !Spring.isOfTest()
        && !Spring.isAfterCommit();
  }
}
