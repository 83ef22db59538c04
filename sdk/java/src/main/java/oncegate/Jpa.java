package oncegate;

import static oncegate.Reflection.call;

import java.util.Map;

/** The entity managers that Spring holds for this thread, for a transaction or for the request. */
final class Jpa {
  private static final String HOLDER = "org.springframework.orm.jpa.EntityManagerHolder";
  private static final Class<?> FACTORY = Spring.find("orm.jpa.EntityManagerFactoryInfo");
  private static final Class<?> HIBERNATE =
      Reflection.find("org.hibernate.Session", Jpa.class.getClassLoader());

  private Jpa() {}

  /** Only Hibernate can tell. */
  static boolean hasUnsavedChanges() {
    return HIBERNATE != null && Spring.resources().values().stream()
        .filter(holder -> Reflection.isA(holder.getClass(), HOLDER))
        .map(Jpa::manager)
        .anyMatch(session -> HIBERNATE.isInstance(session) && (Boolean) call(session, "isDirty"));
  }

  /** Sends the transaction's pending writes. It fails with the exception that a commit would. */
  static void flush() {
    if (FACTORY == null || Spring.isReadOnly()) {
      return;
    }
    Map.copyOf(Spring.resources()).forEach((factory, holder) -> {
      if (Reflection.isA(holder.getClass(), HOLDER)) {
        flush(factory, manager(holder));
      }
    });
  }

  /** Spring's proxy for a request's entity manager denies that it is in a transaction. */
  private static Object manager(Object holder) {
    return call(call(holder, "getEntityManager"), "getDelegate");
  }

  private static void flush(Object factory, Object manager) {
    try {
      if ((Boolean) call(manager, "isJoinedToTransaction")) {
        call(manager, "flush");
      }
    } catch (RuntimeException error) {
      Object dialect = FACTORY.isInstance(factory) ? call(factory, "getJpaDialect") : null;
      Object ofSpring =
          dialect == null ? null : call(dialect, "translateExceptionIfPossible", error);
      throw ofSpring instanceof RuntimeException translated ? translated : error;
    }
  }
}
