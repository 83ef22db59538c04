package oncegate.internal.hosts;

import java.sql.Connection;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.stream.Stream;
import oncegate.internal.core.Adapter;
import oncegate.internal.core.Carrier;
import oncegate.internal.core.Failure;
import oncegate.internal.core.Failures;
import oncegate.internal.core.Step;

/** Watches the work of a step in a Spring transaction for what will not commit with the step. */
final class SpringWatch implements Carrier.Watch {
  private static final String SEPARATE = "the work suspends its transaction, as REQUIRES_NEW does,"
      + " so a crash repeats what it writes there; join the step, or move that into a call";
  private static final String NESTED = "a NESTED transaction loses its isolation level; make the"
      + " step SERIALIZABLE, or use Connection.setSavepoint";
  private static final String JOINED = "a TransactionTemplate or @Transactional method that joins"
      + " the step loses its isolation level; use the Spring Boot starter, or an adapter whose"
      + " template has a level and whose manager has setValidateExistingTransaction(true), or"
      + " choose SERIALIZABLE with Attempt.isolation";

  private final Step step;
  private List<?> earlierListeners;
  private boolean hasEnded;
  private Failure refusal;
  /** Spring's own holder of the step's connection, while no transaction may join the step. */
  private Object hiddenHolder;

  SpringWatch(Step step) {
    this.step = step;
    Spring.onSuspension(this::suspending);
  }

  /** Spring ignores the level of a transaction that joins another, and tells no listener of it. */
  @Override
  public void guardIsolation(Connection connection) throws ReflectiveOperationException {
    Adapter adapter = step.journal.adapter();
    if (Spring.isSerializable() || adapter != null && adapter.isStrict()) {
      return;
    }
    if (adapter instanceof ProbedAdapter probed && probed.validates()) {
      Spring.onSavepoint(() -> refuseOrWarn("isolation", NESTED));
    } else if (adapter == null && step.options.isolation() != null) {
      // A manager now suspends the step instead of joining it, and listeners do learn of that.
      hiddenHolder = replaceHolder(Spring.plainHolder(connection));
    } else {
      refuseOrWarn("isolation", JOINED);
    }
  }

  @Override
  public void noteIsolation(int level) {
    Spring.noteIsolation(level);
  }

  @Override
  public void onCompletion(Runnable action) {
    Spring.onCompletion(action);
  }

  @Override
  public void beforeWork() {
    earlierListeners = Spring.listeners();
  }

  @Override
  public void beforeCall() {
    checkNotRefused();
    flush();
  }

  @Override
  public void flush() {
    Jpa.flush();
  }

  /** A call may use REQUIRES_NEW, for which the manager must find the step's transaction. */
  @Override
  public Object duringCall(Callable<?> work) throws Exception {
    if (hiddenHolder == null) {
      return work.call();
    }
    Object plain = replaceHolder(hiddenHolder);
    try {
      return work.call();
    } finally {
      replaceHolder(plain);
    }
  }

  @Override
  public boolean review() {
    checkNotRefused();
    boolean hasOtherSource = Spring.sourcesInUse().size() > 1;
    if (hasOtherSource) {
      step.warn("foreign-session", "the work has used another DataSource, whose writes do not"
          + " commit with the step; give Journal.transactions the manager of that source");
    }

    return !hasOtherSource && addedListeners().isEmpty() && !Jpa.hidesManagers();
  }

  @Override
  public boolean hasHooks() {
    return addedListeners().stream().anyMatch(SpringWatch::actsAfterCommit);
  }

  private List<?> addedListeners() {
    List<?> added = new ArrayList<>(Spring.listeners());
    added.removeAll(earlierListeners);
    return added;
  }

  /** The work may have caught the refusal, and would then go on without that write. */
  private void checkNotRefused() {
    if (refusal != null) {
      throw refusal;
    }
  }

  @Override
  public void close() {
    hasEnded = true;
    if (hiddenHolder != null) {
      replaceHolder(hiddenHolder);
    }
  }

  private Object replaceHolder(Object holder) {
    return Spring.replaceHolder(step.journal.transactionPool().source(), holder);
  }

  private void suspending() {
    Adapter adapter = step.journal.adapter();
    boolean isInCall = step.progress.currentStep() != step;
    if (hasEnded || isInCall) {
      return;
    }
    if (hiddenHolder != null) {
      refuse(JOINED);
    }
    if (adapter == null) {
      refuse(SEPARATE);
    } else {
      adapter.checkSuspension(() -> refuse(SEPARATE));
    }
  }

  private void refuse(String problem) {
    refusal = Failures.of("step " + step.name + ": " + problem);
    throw refusal;
  }

  private void refuseOrWarn(String code, String problem) {
    try {
      step.refuseOrWarn(code, problem);
    } catch (Failure error) {
      refusal = error;
      throw error;
    }
  }

  /** Libraries also listen in order to release their sessions, which is no effect. */
  private static boolean actsAfterCommit(Object listener) {
    return Stream.of(listener.getClass().getMethods())
        .filter(method -> List.of("afterCommit", "afterCompletion").contains(method.getName()))
        .map(method -> method.getDeclaringClass().getName())
        .anyMatch(owner ->
            !owner.matches("org\\.(springframework\\.(jdbc|orm|transaction\\.support)|mybatis).*"));
  }
}
