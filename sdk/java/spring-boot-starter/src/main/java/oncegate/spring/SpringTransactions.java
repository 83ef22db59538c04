package oncegate.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import javax.sql.DataSource;
import oncegate.TransactionAdapter;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs transaction steps with the application's manager, so that JPA and templates join them. */
final class SpringTransactions implements TransactionAdapter {
  private static final String NAME = "oncegate step";
  private static final String REMEDY = "declare it on the @JournalStep or with Attempt.isolation";

  private final PlatformTransactionManager manager;
  private final DataSource source;
  private final ThreadLocal<TransactionDefinition> declared =
      ThreadLocal.withInitial(TransactionDefinition::withDefaults);

  SpringTransactions(PlatformTransactionManager manager, DataSource source) {
    if (!ManagerSupervisor.supervises(manager)) {
      throw new IllegalStateException("oncegate's starter needs a primary transaction manager of"
          + " JDBC, JPA or Hibernate, whose class is not final, but found "
          + manager.getClass().getName());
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
    try {
      template.executeWithoutResult(status -> step.accept(DataSourceUtils.getConnection(source)));
    } finally {
      ManagerHooks.reset();
    }
  }

  @Override
  public boolean isStrict() {
    return true;
  }

  @Override
  public void checkSuspension(Runnable check) {
    ManagerHooks.delay(check);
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

  /** Throws if a transaction that joins the step would lose its isolation level. */
  void checkJoining(TransactionDefinition settings) throws SQLException {
    int level = settings.getIsolationLevel();
    if (level != TransactionDefinition.ISOLATION_DEFAULT && level > currentIsolation()) {
      String subject = Objects.requireNonNullElse(settings.getName(), "a transaction");
      throw new IllegalTransactionStateException(
          subject + " needs a stricter isolation level than its step has; " + REMEDY);
    }
  }

  /** A manager shows its subclass no settings of a transaction that is only a savepoint. */
  static void checkSavepoint() {
    Integer level = TransactionSynchronizationManager.getCurrentTransactionIsolationLevel();
    if (!Objects.equals(level, Connection.TRANSACTION_SERIALIZABLE)) {
      throw new IllegalTransactionStateException("a NESTED transaction loses its isolation level;"
          + " make the step SERIALIZABLE, or use Connection.setSavepoint");
    }
  }

  private int currentIsolation() throws SQLException {
    Integer level = TransactionSynchronizationManager.getCurrentTransactionIsolationLevel();
    return level == null ? DataSourceUtils.getConnection(source).getTransactionIsolation() : level;
  }
}
