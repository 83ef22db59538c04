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

  /** An ORM's transaction manager refuses to work inside a transaction of plain JDBC. */
  static final boolean HAS_ORM = find("orm.ObjectRetrievalFailureException") != null;
  static final boolean HAS_ONLY_JDBC = MANAGER != null && !HAS_ORM;

  private Spring() {}

  static boolean isInTransaction() {
    return STATE != null && (Boolean) call(STATE, "isActualTransactionActive");
  }

  /** Returns the sources from which Spring holds a connection for this thread. */
  static List<?> sourcesInUse() {
    Map<?, ?> resources = STATE == null ? Map.of() : (Map<?, ?>) call(STATE, "getResourceMap");
    // A SingleConnectionDataSource only wraps a connection, such as the step's.
    return resources.keySet().stream()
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

  /** Runs an action when the transaction has ended. Returns false if Spring manages none. */
  static boolean afterTransaction(Runnable action) {
    if (!isInTransaction()) {
      return false;
    }
    InvocationHandler listener = (proxy, method, arguments) -> switch (method.getName()) {
      case "afterCompletion" -> {
        action.run();
        yield null;
      }
      case "getOrder", "hashCode" -> 0;
      case "equals" -> proxy == arguments[0];
      case "toString" -> "oncegate";
      default -> null;
    };
    call(STATE, "registerSynchronization",
        Proxy.newProxyInstance(LISTENER.getClassLoader(), new Class<?>[] {LISTENER}, listener));
    return true;
  }

  private static Class<?> find(String name) {
    return Reflection.find("org.springframework." + name, Spring.class.getClassLoader());
  }
}
