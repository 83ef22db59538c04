package oncegate.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import javax.sql.DataSource;
import oncegate.TransactionAdapter;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs transaction steps with the application's manager, so that JPA and templates join them. */
final class SpringTransactions implements TransactionAdapter {
  private static final String NAME = "oncegate step";

  private final PlatformTransactionManager manager;
  private final DataSource source;
  private final ThreadLocal<TransactionDefinition> declared =
      ThreadLocal.withInitial(TransactionDefinition::withDefaults);
  private final ThreadLocal<Boolean> isReading = ThreadLocal.withInitial(() -> false);

  SpringTransactions(PlatformTransactionManager manager, DataSource source) {
    if (!ManagerSupervisor.covers(manager)) {
      throw new IllegalStateException("oncegate's starter needs a primary transaction manager of"
          + " JDBC, JPA or Hibernate, but found " + manager.getClass().getName());
    }
    this.manager = manager;
    this.source = source;
  }

  static boolean isInStep() {
    return TransactionSynchronizationManager.isSynchronizationActive()
        && NAME.equals(TransactionSynchronizationManager.getCurrentTransactionName());
  }

  static boolean joins(TransactionDefinition settings) {
    return switch (settings.getPropagationBehavior()) {
      case TransactionDefinition.PROPAGATION_REQUIRES_NEW,
          TransactionDefinition.PROPAGATION_NOT_SUPPORTED,
          TransactionDefinition.PROPAGATION_NEVER -> false;
      default -> true;
    };
  }

  PlatformTransactionManager manager() {
    return manager;
  }

  @Override
  public void transact(Consumer<Connection> step) {
    TransactionTemplate template = new TransactionTemplate(manager);
    template.setName(NAME);
    template.setIsolationLevel(declared.get().getIsolationLevel());
    template.setTimeout(declared.get().getTimeout());
    template.executeWithoutResult(status -> step.accept(DataSourceUtils.getConnection(source)));
  }

  @Override
  public boolean isStrict() {
    return true;
  }

  @Override
  public boolean isSuspendingToRead() {
    return isReading.get();
  }

  /** Runs a step whose transaction gets the settings of its method. */
  <T> T withSettings(TransactionDefinition settings, Callable<T> step) throws Exception {
    declared.set(settings);
    try {
      return step.call();
    } finally {
      declared.remove();
    }
  }

  /** Gets a transaction inside a step, unless the step would break its settings. */
  Object supervise(MethodInvocation call, TransactionDefinition settings) throws Throwable {
    if (joins(settings)) {
      int level = settings.getIsolationLevel();
      if (level != TransactionDefinition.ISOLATION_DEFAULT && level > currentIsolation()) {
        String subject = Objects.requireNonNullElse(settings.getName(), "a transaction");
        throw new IllegalTransactionStateException(subject + " needs a stricter isolation level"
            + " than its step has; declare it on the @JournalStep or with Attempt.isolation");
      }
      return call.proceed();
    }

    // Without a transaction, nothing enforces readOnly.
    isReading.set(settings.isReadOnly()
        && settings.getPropagationBehavior() == TransactionDefinition.PROPAGATION_REQUIRES_NEW);
    try {
      return call.proceed();
    } finally {
      isReading.remove();
    }
  }

  private int currentIsolation() throws SQLException {
    Integer level = TransactionSynchronizationManager.getCurrentTransactionIsolationLevel();
    return level == null ? DataSourceUtils.getConnection(source).getTransactionIsolation() : level;
  }
}
