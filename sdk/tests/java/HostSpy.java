package oncegate.internal.core;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import java.util.stream.Stream;
import oncegate.internal.core.Host.Answer;

/** Keeps the host's answers to one question. It is in the core's package to reach the counters. */
public final class HostSpy implements AutoCloseable {
  private final Host host = Platform.host();
  private final Set<Answer> answers = ConcurrentHashMap.newKeySet();

  public HostSpy(String question) {
    InvocationHandler ask = (proxy, method, arguments) -> {
      Object reply = method.invoke(host, arguments);
      if (method.getName().equalsIgnoreCase(question.replace("_", ""))) {
        answers.add((Answer) reply);
      }
      return reply;
    };
    Class<?>[] types = {Host.class};
    Host spy = (Host) Proxy.newProxyInstance(Host.class.getClassLoader(), types, ask);
    Platform.install(spy, Platform.exceptions());
  }

  /** JDBC hides its statements, so the counters answer for it. The returned action asks them. */
  public Runnable watchCounters(Connection connection) throws SQLException {
    Supplier<Answer> wrote = new WriteCounters(new Session(connection)).watch();
    return () -> answers.add(wrote.get());
  }

  /** The core asks both before and after a step's work. */
  public String strongest() {
    return Stream.of(Answer.YES, Answer.UNKNOWN, Answer.NO).filter(answers::contains)
        .map(answer -> answer.name().toLowerCase(Locale.ROOT))
        .findFirst().orElse("unasked");
  }

  @Override
  public void close() {
    Platform.install(host, Platform.exceptions());
  }
}
