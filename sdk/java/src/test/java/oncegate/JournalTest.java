package oncegate;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.core.type.TypeReference;
import java.lang.reflect.Proxy;
import java.sql.SQLException;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;

/** What needs no database. The journal's rules and crashes are tested in sdk/tests. */
class JournalTest {
  private final Journal journal = unreachable();

  static Journal unreachable() {
    Class<?>[] types = {DataSource.class};
    return new Journal((DataSource) Proxy.newProxyInstance(
        JournalTest.class.getClassLoader(), types, (proxy, method, values) -> {
          throw new SQLException("refused");
        }));
  }

  @Test
  void nothingSentDoesNotReleaseTheKeyAfterAStepHasRun() {
    Operation<String> jobs = OncegateClient.inMemory().operation("jobs", String.class);
    assertThrows(NothingSentException.class, () -> jobs.run("k", 1, grant -> {
      Attempt attempt = journal.begin(grant).fallbackKeys(step -> "order-1-" + step);
      assertEquals("order-1-charge", attempt.call("charge", String.class, key -> key));
      throw new NothingSentException("refused");
    }));
    assertThrows(OncegateException.Indeterminate.class, () -> jobs.run("k", 1, grant -> ""));
  }

  @Test
  void stepsRunOutsideEachOtherAndBeforeTheResponse() {
    Attempt nested = journal.beginHeader(null);
    assertThrows(JournalException.class, () ->
        nested.callOnce("outer", String.class, () -> nested.call("inner", String.class, it -> it)));
    Attempt ended = journal.beginHeader(null);
    assertEquals(Optional.empty(), ended.finish(200));
    assertThrows(JournalException.class, () -> ended.call("late", String.class, it -> it));
  }

  @Test
  void resultsKeepTheirTypesAndAFutureIsNone() {
    Attempt attempt = journal.beginHeader(null);
    List<Instant> times = List.of(Instant.EPOCH);
    assertEquals(times, attempt.call("times", new TypeReference<List<Instant>>() {}, it -> times));
    assertThrows(OncegateException.class,
        () -> attempt.callOnce("mail", Object.class, CompletableFuture::new));
  }

  @Test
  void anAttemptThatCannotBeginStillHasAMarker() {
    String header = "\"k\"; since=1; digest=\"d\"; retention=1; provider=1";
    var error = assertThrows(JournalException.class, () -> journal.beginHeader(header));
    assertEquals("incomplete", error.marker());
    assertEquals("refused", error.getCause().getMessage());
  }
}
