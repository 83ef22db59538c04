package oncegate;

import java.util.Optional;
import oncegate.internal.core.Failure;
import oncegate.internal.core.FailureKind;
import oncegate.internal.core.FinalError;
import oncegate.internal.core.Platform;
import oncegate.internal.hosts.Hosts;

/**
 * Joins the journal's floors. Imports point downwards, from this package to {@code hosts} and
 * {@code core}, so the core gets here what it needs from above.
 */
final class Wiring extends Hosts implements Platform.Exceptions {
  private static final Wiring INSTANCE = new Wiring();

  private Wiring() {}

  /** Every public class that leads into the core calls this when it is initialized. */
  static void install() {
    Platform.install(INSTANCE, INSTANCE);
  }

  @Override
  public Failure create(FailureKind kind, String message) {
    return switch (kind) {
      case SETTLED, UNSETTLED -> new OncegateException(kind, message);
      case JOURNAL -> new JournalException(message);
      case BLOCKED -> new JournalException.Blocked(message);
      case SUPERSEDED -> new JournalException.Superseded(message);
      case ELSEWHERE -> new JournalException.Elsewhere(message);
    };
  }

  @Override
  public RuntimeException raise(FinalError error, boolean isReplayed) {
    return FinalException.of(error, isReplayed);
  }

  @Override
  public Optional<FinalError> asFinal(Throwable error) {
    return error instanceof FinalException own ? Optional.of(own.content()) : Optional.empty();
  }

  @Override
  public boolean isNothingSent(Throwable error) {
    return error instanceof NothingSentException;
  }
}
