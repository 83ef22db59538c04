package oncegate;

import java.sql.Connection;

/**
 * Finds out whether the Spring manager behind an adapter refuses a transaction that would lose its
 * isolation level by joining another. The adapter hides its manager, so this provokes that refusal
 * once, in a transaction without statements.
 */
final class ManagerProbe {
  private static final String REFUSAL =
      "org.springframework.transaction.IllegalTransactionStateException";

  /** Null until a probe has had a connection. */
  private volatile Boolean validates;

  void runOnce(TransactionAdapter adapter) throws Exception {
    if (validates == null && Spring.IS_PRESENT && adapter != null && !adapter.isStrict()) {
      adapter.transact(connection -> validates = Spring.isUndecided() && refusesToJoin(adapter));
    }
  }

  boolean validates() {
    return Boolean.TRUE.equals(validates);
  }

  private static boolean refusesToJoin(TransactionAdapter adapter) {
    // Without a level on its template, the adapter gives its manager nothing to refuse.
    if (!Spring.hasIsolation()) {
      return false;
    }
    Spring.noteIsolation(Connection.TRANSACTION_READ_UNCOMMITTED);
    // With REQUIRES_NEW, the adapter would otherwise wait for a second connection.
    Spring.onSuspension(() -> {
      throw new JournalException("the adapter does not join a transaction");
    });
    try {
      adapter.transact(connection -> {});
      return false;
    } catch (Exception error) {
      return ErrorPolicy.causes(error).stream()
          .anyMatch(cause -> Reflection.isA(cause.getClass(), REFUSAL));
    }
  }
}
