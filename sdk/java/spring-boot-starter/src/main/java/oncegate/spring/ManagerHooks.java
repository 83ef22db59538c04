package oncegate.spring;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.cglib.proxy.MethodProxy;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;

/**
 * Checks each transaction that a step's work asks for, by annotation, template or direct call.
 * Spring tells no listener of one that joins another, and getTransaction is final, so this
 * overrides the protected methods that it calls.
 */
final class ManagerHooks implements MethodInterceptor {
  private static final String GET = "doGetTransaction";
  private static final String BEGIN = "doBegin";
  private static final String SAVEPOINT = "useSavepointForNestedTransaction";
  private static final String PREPARE = "prepareSynchronization";
  static final List<String> METHODS = List.of(GET, BEGIN, SAVEPOINT, PREPARE);

  /** Null unless a step has asked for a transaction whose settings are not known yet. */
  private static final ThreadLocal<List<Runnable>> DELAYED = new ThreadLocal<>();

  private final Supplier<SpringTransactions> transactions;

  ManagerHooks(Supplier<SpringTransactions> transactions) {
    this.transactions = transactions;
  }

  /** A manager suspends the step before it shows whether the new transaction only reads. */
  static void delay(Runnable check) {
    if (DELAYED.get() == null) {
      check.run();
    } else {
      DELAYED.get().add(check);
    }
  }

  static void reset() {
    DELAYED.remove();
  }

  @Override
  public Object intercept(Object manager, Method method, Object[] arguments, MethodProxy original)
      throws Throwable {
    String name = method.getName();
    if (name.equals(GET) && SpringTransactions.isInStep()) {
      DELAYED.set(new ArrayList<>());
    }
    List<Runnable> checks = DELAYED.get();
    if (checks == null || name.equals(GET) || !METHODS.contains(name)) {
      return original.invokeSuper(manager, arguments);
    }
    reset();

    if (name.equals(SAVEPOINT)) {
      SpringTransactions.checkSavepoint();
    } else if (name.equals(BEGIN)) {
      if (!((TransactionDefinition) arguments[1]).isReadOnly()) {
        checks.forEach(Runnable::run);
      }
    } else if (SpringTransactions.isInStep()) {
      transactions.get().checkJoining((TransactionDefinition) arguments[1]);
    } else {
      // The work goes on without a transaction, where nothing enforces readOnly.
      original.invokeSuper(manager, arguments);
      runOrResume(checks, (PlatformTransactionManager) manager, (TransactionStatus) arguments[0]);
      return null;
    }
    return original.invokeSuper(manager, arguments);
  }

  /** Spring resumes the step's transaction by itself only if doBegin fails. */
  private static void runOrResume(
      List<Runnable> checks, PlatformTransactionManager manager, TransactionStatus status) {
    try {
      checks.forEach(Runnable::run);
    } catch (RuntimeException refusal) {
      manager.rollback(status);
      throw refusal;
    }
  }
}
