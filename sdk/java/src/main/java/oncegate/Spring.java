package oncegate;

import static oncegate.Reflection.call;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import javax.sql.DataSource;

/** Spring's transactions, if the application has them. They belong to the current thread. */
final class Spring {
  private static final Class<?> STATE =
      find("transaction.support.TransactionSynchronizationManager");
  private static final Class<?> LISTENER = find("transaction.support.TransactionSynchronization");
  private static final Class<?> TERMS = find("transaction.support.DefaultTransactionDefinition");
  private static final Class<?> MANAGER = find("jdbc.datasource.DataSourceTransactionManager");
  private static final Class<?> CONNECTIONS = find("jdbc.datasource.DataSourceUtils");
  private static final Class<?> PROXY = find("jdbc.datasource.TransactionAwareDataSourceProxy");
  private static final int STATUS_COMMITTED = 0;

  /** An ORM's transaction manager refuses to work inside a transaction of plain JDBC. */
  static final boolean HAS_ORM = find("orm.ObjectRetrievalFailureException") != null;
  static final boolean HAS_ONLY_JDBC = MANAGER != null && !HAS_ORM;

  private Spring() {}

  static boolean isInTransaction() {
    return STATE != null && (Boolean) call(STATE, "isActualTransactionActive");
  }

  /** Unlike {@link #isInTransaction}, this is false in the listeners of one that has ended. */
  static boolean isUndecided() {
    return isInTransaction() && (Boolean) call(STATE, "isSynchronizationActive");
  }

  /** Returns the holders of this thread's connections and sessions, by their sources. */
  static Map<?, ?> resources() {
    return STATE == null ? Map.of() : (Map<?, ?>) call(STATE, "getResourceMap");
  }

  /** Returns the sources from which Spring holds a connection for this thread. */
  static List<?> sourcesInUse() {
    // A SingleConnectionDataSource only wraps a connection, such as the step's.
    return resources().keySet().stream()
        .filter(DataSource.class::isInstance)
        .filter(it -> !it.getClass().getSimpleName().equals("SingleConnectionDataSource"))
        .toList();
  }

  /** Returns a source whose connections are outside the application's transactions. */
  static DataSource unwrap(DataSource source) {
    boolean joins = PROXY != null && PROXY.isInstance(source);
    return joins ? (DataSource) call(source, "getTargetDataSource") : source;
  }

  /** Runs a step in a new transaction, which every JdbcTemplate of the source joins. */
  static void transact(DataSource source, Consumer<Connection> step)
      throws ReflectiveOperationException {
    Object manager = MANAGER.getConstructor(DataSource.class).newInstance(source);
    Object terms = TERMS.getConstructor().newInstance();
    call(terms, "setPropagationBehaviorName", "PROPAGATION_REQUIRES_NEW");
    Object status = call(manager, "getTransaction", terms);
    try {
      step.accept((Connection) call(CONNECTIONS, "getConnection", source));
    } catch (RuntimeException | Error error) {
      call(manager, "rollback", status);
      throw error;
    }
    call(manager, "commit", status);
  }

  /** Observes an undecided transaction. The second action learns whether it has committed. */
  static void listen(Runnable beforeCommit, Consumer<Boolean> ended) {
    InvocationHandler listener = (proxy, method, arguments) -> switch (method.getName()) {
      case "beforeCommit" -> {
        beforeCommit.run();
        yield null;
      }
      case "afterCompletion" -> {
        ended.accept(arguments[0].equals(STATUS_COMMITTED));
        yield null;
      }
      case "getOrder", "hashCode" -> 0;
      case "equals" -> proxy == arguments[0];
      case "toString" -> "oncegate";
      default -> null;
    };
    call(STATE, "registerSynchronization",
        Proxy.newProxyInstance(LISTENER.getClassLoader(), new Class<?>[] {LISTENER}, listener));
  }

  private static Class<?> find(String name) {
    return Reflection.find("org.springframework." + name, Spring.class.getClassLoader());
  }
}
