package oncegate;

import java.util.Optional;

/** Passes an attempt from the handler that begins it to the code that finishes it. */
final class AttemptSlot {
  private final String header;
  private Attempt attempt;
  private boolean isSealed;

  /** The header is null if the request has no journal. */
  AttemptSlot(String header) {
    this.header = header;
  }

  Optional<String> header() {
    return Optional.ofNullable(header);
  }

  synchronized Attempt fill(Journal journal) {
    if (isSealed) {
      throw new JournalException(
          "an attempt begins once, before the outcome, from a request or a worker's grant");
    }
    isSealed = true;
    attempt = new Attempt(journal, header);
    return attempt;
  }

  /** Keeps an attempt from beginning later, and returns the one that has begun. */
  synchronized Optional<Attempt> seal() {
    isSealed = true;
    return Optional.ofNullable(attempt);
  }

  /** Follows a response of a request that has no journal. */
  synchronized void review(int status) {
    if (attempt != null) {
      attempt.progress.review(status);
    }
  }

  /** Names the handler's own failure in the report. */
  void blame(Throwable error) {
    if (error != null) {
      seal().ifPresent(it -> it.progress.report.failed(null, error));
    }
  }

  Optional<String> finish(int status) {
    return seal().flatMap(it -> it.finish(status));
  }
}
