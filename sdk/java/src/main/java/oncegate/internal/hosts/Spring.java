package oncegate.internal.hosts;

import static oncegate.internal.core.Reflection.call;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.stream.Stream;
import javax.sql.DataSource;
import oncegate.internal.core.Reflection;
import oncegate.internal.core.Session;

/** Spring's transactions, if the application has them. They belong to the current thread. */
public final class Spring {
  private static final Class<?> STATE =
      find("transaction.support.TransactionSynchronizationManager");
  private static final Class<?> LISTENER = find("transaction.support.TransactionSynchronization");
  private static final Class<?> TERMS = find("transaction.support.DefaultTransactionDefinition");
  private static final Class<?> MANAGER = find("jdbc.datasource.DataSourceTransactionManager");
  private static final Class<?> CONNECTIONS = find("jdbc.datasource.DataSourceUtils");
  private static final Class<?> HOLDER = find("jdbc.datasource.ConnectionHolder");
  private static final Class<?> PROXY = find("jdbc.datasource.TransactionAwareDataSourceProxy");
  private static final Class<?> REQUESTS = find("web.context.request.RequestContextHolder");
  private static final Class<?> TEST = find("test.context.transaction.TestTransaction");
  private static final int SCOPE_REQUEST = 0;
  private static final int MYSQL_DUPLICATE = 1062;

  static final boolean IS_PRESENT = STATE != null;
  /** An ORM's transaction manager refuses to work inside a transaction of plain JDBC. */
  static final boolean HAS_ORM = find("orm.ObjectRetrievalFailureException") != null;
  static final boolean HAS_ONLY_JDBC = MANAGER != null && !HAS_ORM;

  private Spring() {}

  public static boolean isInTransaction() {
    return STATE != null && (Boolean) call(STATE, "isActualTransactionActive");
  }

  /** Unlike {@link #isInTransaction}, this is false in the listeners of one that has ended. */
  static boolean isUndecided() {
    return isInTransaction() && (Boolean) call(STATE, "isSynchronizationActive");
  }

  /** Returns whether Spring's test framework has begun the transaction, to roll it back. */
  static boolean isOfTest() {
    return TEST != null && (Boolean) call(TEST, "isActive");
  }

  /** In afterCommit, only the stack shows that the transaction is over and no other has begun. */
  static boolean isAfterCommit() {
    return StackWalker.getInstance().walk(frames -> frames
        .filter(frame -> frame.getClassName().startsWith("org.springframework.transaction."))
        .findFirst()
        .filter(frame -> frame.getMethodName().equals("invokeAfterCommit"))
        .isPresent());
  }

  static boolean isReadOnly() {
    return (Boolean) call(STATE, "isCurrentTransactionReadOnly");
  }

  static boolean hasIsolation() {
    return call(STATE, "getCurrentTransactionIsolationLevel") != null;
  }

  static boolean isSerializable() {
    return call(STATE, "getCurrentTransactionIsolationLevel") instanceof Integer level
        && level == Connection.TRANSACTION_SERIALIZABLE;
  }

  static void noteIsolation(int level) {
    call(STATE, "setCurrentTransactionIsolationLevel", level);
  }

  static List<?> listeners() {
    return (List<?>) call(STATE, "getSynchronizations");
  }

  /** Spring MVC also binds its request to the thread of a handler's Callable. */
  static Object requestAttribute(String name) {
    Object scope = REQUESTS == null ? null : call(REQUESTS, "getRequestAttributes");
    return scope == null ? null : call(scope, "getAttribute", name, SCOPE_REQUEST);
  }

  /** Returns what JdbcTemplate would throw for a violated constraint. JPA is less exact. */
  static Stream<Throwable> translations(Throwable error) {
    return Session.sqlCause(error).stream()
        .filter(cause -> IS_PRESENT && String.valueOf(cause.getSQLState()).startsWith("23"))
        .map(Spring::translate);
  }

  private static Throwable translate(SQLException violation) {
    boolean isDuplicate =
        violation.getSQLState().equals("23505") || violation.getErrorCode() == MYSQL_DUPLICATE;
    String name = isDuplicate ? "DuplicateKeyException" : "DataIntegrityViolationException";
    try {
      return (Throwable) find("dao." + name).getConstructor(String.class, Throwable.class)
          .newInstance(violation.getMessage(), violation);
    } catch (ReflectiveOperationException unsupported) {
      return violation;
    }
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

  /** JdbcTemplate uses this holder's connection, but a manager finds no transaction to join. */
  static Object plainHolder(Connection connection) throws ReflectiveOperationException {
    return HOLDER.getConstructor(Connection.class).newInstance(connection);
  }

  /** Returns the holder that the source has had on this thread. */
  static Object replaceHolder(DataSource source, Object holder) {
    Object previous = call(STATE, "unbindResource", source);
    call(STATE, "bindResource", source, holder);
    return previous;
  }

  static void onCompletion(Runnable action) {
    listen(0, Map.of("afterCompletion", arguments -> action.run()));
  }

  /** The action comes before every other listener, so that it can still refuse by throwing. */
  static void onSuspension(Runnable action) {
    listen(Integer.MIN_VALUE, Map.of("suspend", arguments -> action.run()));
  }

  /** Spring announces savepoints since version 6.2. */
  static void onSavepoint(Runnable action) {
    listen(0, Map.of("savepoint", arguments -> action.run()));
  }

  private static void listen(int order, Map<String, Consumer<Object[]>> actions) {
    InvocationHandler listener = (proxy, method, arguments) -> switch (method.getName()) {
      case "getOrder", "hashCode" -> order;
      case "equals" -> proxy == arguments[0];
      case "toString" -> "oncegate";
      default -> {
        actions.getOrDefault(method.getName(), ignored -> {}).accept(arguments);
        yield null;
      }
    };
    call(STATE, "registerSynchronization",
        Proxy.newProxyInstance(LISTENER.getClassLoader(), new Class<?>[] {LISTENER}, listener));
  }

  static Class<?> find(String name) {
    return Reflection.find("org.springframework." + name, Spring.class.getClassLoader());
  }
}
