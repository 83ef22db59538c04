package oncegate.internal.legacy;

import java.util.Optional;
import java.util.function.Consumer;
import oncegate.internal.core.Session;
import oncegate.internal.core.Step;
import oncegate.internal.hosts.SpringCarrier;

/** Keeps released handlers working whose transaction steps a strict one would refuse. */
public final class LenientCarrier extends SpringCarrier {
  public LenientCarrier(Step step) {
    super(step);
  }

  @Override
  public boolean runsAgainAfterAbort(Exception reason) {
    return Session.isAborted(reason) && unshare();
  }

  @Override
  public boolean runsAgainAfterError(Exception error) {
    return error.getClass().getSimpleName().equals("UnexpectedRollbackException") && unshare();
  }

  @Override
  public Optional<Consumer<String>> laterRecording() {
    if (!isEnclosed || OuterTransaction.isUnchanged()) {
      return Optional.empty();
    }
    return Optional.of(result -> OuterTransaction.recordAfterCommit(step, result));
  }

  /**
   * The work has caught an error that dooms a shared transaction, which is now rolled back. Work
   * written for 0.4.0 may do so, because its templates had connections of their own.
   */
  private boolean unshare() {
    if (!isShared) {
      return false;
    }
    step.warn("foreign-session", "the work catches a database error, so JdbcTemplate cannot join"
        + " the step and a crash can repeat its writes; throw a FinalException or use finalOn,"
        + " and catch it outside the step");
    isShared = false;
    return true;
  }
}
