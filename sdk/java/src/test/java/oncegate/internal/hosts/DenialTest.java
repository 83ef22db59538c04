package oncegate.internal.hosts;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.stream.Stream;
import oncegate.internal.core.Host.Answer;
import oncegate.internal.core.Warnings;
import org.junit.jupiter.api.Test;

/** Frames of Spring that have changed must give "unknown", and never a guess. */
class DenialTest {
  private static final String CHECKS = "org.springframework.security.authorization.method.";
  private static final String BEFORE = CHECKS + "AuthorizationManagerBeforeMethodInterceptor";
  private static final String AFTER = CHECKS + "AuthorizationManagerAfterMethodInterceptor";
  private static final String ADVICE = "org.springframework.aop.framework.CglibAopProxy";
  private static final String HANDLER = "shop.Checkout";
  private static final String PROXY = HANDLER + "$$SpringCGLIB$$0";
  private static final String INVOKER =
      "org.springframework.web.method.support.InvocableHandlerMethod";
  private static final String RENAMED = "org.springframework.Renamed";

  @Test
  void knownFramesGiveAnAnswer() {
    assertEquals(Answer.YES, precedesHandler(BEFORE, ADVICE, PROXY, INVOKER));
    assertEquals(Answer.NO, precedesHandler(BEFORE, ADVICE, PROXY, HANDLER, INVOKER));
    assertEquals(Answer.NO, precedesHandler(AFTER, ADVICE, BEFORE, ADVICE, PROXY, INVOKER));
    assertEquals(Answer.NO, precedesHandler(HANDLER, INVOKER));
  }

  @Test
  void changedFramesAreUnknown() {
    assertEquals(Answer.UNKNOWN, precedesHandler(RENAMED, ADVICE, PROXY, INVOKER));
    assertEquals(Answer.UNKNOWN, precedesHandler(BEFORE, ADVICE, PROXY, RENAMED));
    assertEquals(Answer.UNKNOWN, precedesHandler(BEFORE, ADVICE, HANDLER + "$$Renamed", INVOKER));
    assertEquals(Answer.UNKNOWN, precedesHandler(ADVICE, BEFORE, ADVICE, PROXY, INVOKER));
    assertEquals(Answer.UNKNOWN, precedesHandler());
  }

  @Test
  void unknownKeepsTheKeyAndWarns() {
    String log = Warnings.during(() -> {
      assertFalse(new Denial(403, Answer.YES).mayFollowEffects());
      assertTrue(new Denial(403, Answer.NO).mayFollowEffects());
    });
    assertFalse(log.contains("the 403 is stored"), log);

    log = Warnings.during(() -> assertTrue(new Denial(403, Answer.UNKNOWN).mayFollowEffects()));
    assertTrue(log.contains("the 403 is stored"), log);
  }

  private static Answer precedesHandler(String... classes) {
    Throwable denial = new RuntimeException();
    denial.setStackTrace(Stream.of(classes)
        .map(name -> new StackTraceElement(name, "invoke", null, 0))
        .toArray(StackTraceElement[]::new));
    return Denial.precedesHandler(denial);
  }
}
