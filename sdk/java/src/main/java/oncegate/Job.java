package oncegate;

import com.fasterxml.jackson.databind.util.RawValue;
import java.lang.reflect.Type;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import oncegate.Claim.Claimed;
import oncegate.Operation.Work;
import oncegate.internal.core.Ambient;
import oncegate.internal.core.Background;
import oncegate.internal.core.ErrorPolicy;
import oncegate.internal.core.Json;
import oncegate.internal.core.Values;

/** A claim for a call of the work, and the storage of its outcome. */
record Job<T>(Claim claim, Values values, Type resultType, ErrorPolicy policy) {
  private static final Map<String, Object> OMITTED =
      Map.of("response", Map.of("status", 200, "body_omitted", true));

  <E extends Exception> Outcome<T> run(Work<T, E> work) throws E {
    return Background.join(start(work));
  }

  /** Runs the work on this thread. Its result is stored in the background. */
  <E extends Exception> CompletableFuture<Outcome<T>> start(Work<T, E> work) throws E {
    InFlight.Entry running = claim.holdClient();
    try {
      CompletableFuture<Outcome<T>> outcome = claimAndRun(work);
      outcome.whenComplete((value, error) -> running.end());
      return outcome;
    } catch (Throwable error) {
      running.end();
      throw error;
    } finally {
      running.leave();
    }
  }

  private <E extends Exception> CompletableFuture<Outcome<T>> claimAndRun(Work<T, E> work)
      throws E {
    Claimed claimed = claim.begin();
    Lease lease = claimed.lease();
    if (lease == null) {
      return CompletableFuture.completedFuture(replay(Json.body(claimed.body().path("response"))));
    }
    long started = System.nanoTime();
    Runnable unbind = Ambient.bind(lease.grant().slot());
    boolean hasReturned = false;
    try {
      T result = work.run(lease.grant());
      hasReturned = true;
      return store(lease, result);
    } catch (Throwable error) {
      // The rules describe the work's exceptions. Any after its return is this library's.
      fail(lease, error, hasReturned ? null : policy.classify(error, started));
      ErrorPolicy.escape(error);
      throw error;
    } finally {
      unbind.run();
    }
  }

  private Outcome<T> replay(byte[] body) {
    FinalException failure = FinalException.parse(body, true);
    if (failure != null) {
      throw ErrorPolicy.escape(failure);
    }
    try {
      return new Outcome<>(values.decode(body, resultType), true);
    } catch (IllegalArgumentException error) {
      throw unconvertible(error);
    }
  }

  /** Converts on this thread, where the result's lazy properties can still be read. */
  private CompletableFuture<Outcome<T>> store(Lease lease, T result) {
    RawValue json = encode(result);
    Supplier<Outcome<T>> stored;
    try {
      T decoded = values.decode(Json.bytes(json), resultType);
      stored = () -> new Outcome<>(decoded, false);
    } catch (IllegalArgumentException error) {
      stored = () -> {
        throw unconvertible(error).withResult(result);
      };
    }
    // Only now has the work ended, because encoding may have drained an iterator.
    lease.finishAttempt(200).ifPresent(unfinished -> {
      throw unfinished;
    });

    Supplier<Outcome<T>> outcome = stored;
    return Background.submit(() -> {
      complete(lease, List.of(Map.of("json", json)), result);
      return outcome.get();
    });
  }

  private RawValue encode(T result) {
    try {
      return values.encodeResult(result);
    } catch (IllegalArgumentException error) {
      String message = "the outcome is unknown: " + error.getMessage();
      throw new OncegateException.Serialization(message).causedBy(error).withResult(result);
    }
  }

  /** Reports an exception of the work, and throws instead if it is final. */
  private void fail(Lease lease, Throwable error, RuntimeException classified) {
    lease.grant().slot().blame(classified instanceof FinalException ? classified : error);
    if (classified instanceof FinalException failure) {
      lease.finishAttempt(400).ifPresent(unfinished -> {
        Background.run(lease::reportUnknown);
        throw unfinished;
      });
      List<byte[]> bodies = failure.content().bodies(values);
      List<Map<String, Object>> outcomes = bodies.stream().map(FinalException::outcome).toList();
      Background.run(() -> complete(lease, outcomes, null));
      FinalException stored = FinalException.parse(bodies.get(0), false);
      // A handler could branch on a cause that a rule has selected, which no replay has.
      boolean isOwn = ErrorPolicy.causes(error).contains(failure);
      throw ErrorPolicy.escape(isOwn ? stored.causedBy(error) : stored);
    }
    // Once an attempt has begun, another of its steps may have had an effect.
    boolean isUnknown = lease.grant().slot().seal().isPresent() || classified == null;
    Background.run(isUnknown ? lease::reportUnknown : lease::release);
  }

  /** Stores the first outcome that is small enough, or else none. */
  private static void complete(Lease lease, List<Map<String, Object>> outcomes, Object result) {
    try {
      if (outcomes.stream().noneMatch(outcome -> tryComplete(lease, outcome))) {
        lease.complete(OMITTED);
      }
    } catch (OncegateException.LeaseLost error) {
      throw new OncegateException.LeaseLost(error.getMessage()).causedBy(error).withResult(result);
    } catch (OncegateException error) {
      String message = "the work ran, but may not be recorded: " + error.getMessage();
      throw new OncegateException.NotRecorded(message).causedBy(error).withResult(result);
    } finally {
      lease.close();
    }
  }

  private static boolean tryComplete(Lease lease, Map<String, Object> outcome) {
    try {
      lease.complete(outcome);
      return true;
    } catch (OncegateException error) {
      if (!error.code().equals("body-too-large")) {
        throw error;
      }
      return false;
    }
  }

  private static OncegateException unconvertible(IllegalArgumentException error) {
    String message = "the work ran, but its result cannot be decoded: " + error.getMessage();
    return new OncegateException.NotReplayable(message).causedBy(error);
  }
}
