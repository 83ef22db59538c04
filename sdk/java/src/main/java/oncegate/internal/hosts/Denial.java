package oncegate.internal.hosts;

import jakarta.servlet.http.HttpServletRequest;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import oncegate.internal.core.Background;
import oncegate.internal.core.ErrorPolicy;
import oncegate.internal.core.Host;
import oncegate.internal.core.Host.Answer;
import oncegate.internal.core.Reflection;

/** An exception that Spring Security's filter will turn into a 401 or 403, outside our filters. */
public record Denial(int status, Answer precedesHandler) {
  private static final String SECURITY = "org.springframework.security.";
  private static final String TRANSLATOR = SECURITY + "web.access.ExceptionTranslationFilter";
  private static final String CHECK_BEFORE_METHOD =
      SECURITY + "authorization.method.AuthorizationManagerBeforeMethodInterceptor";
  private static final String CHECK_AFTER_METHOD =
      SECURITY + "authorization.method.AuthorizationManagerAfterMethodInterceptor";
  private static final String HANDLER_INVOKER =
      "org.springframework.web.method.support.InvocableHandlerMethod";

  /** Without that filter on the stack, nothing shows what becomes of a denial. */
  static Answer failed(Throwable error) {
    if (denialIn(error).isEmpty()) {
      return Answer.YES;
    }
    return isTranslated() ? Answer.NO : Answer.UNKNOWN;
  }

  /** Takes an exception for which {@link #failed} has answered no. */
  static Denial of(Throwable error, HttpServletRequest request) {
    Throwable denial = denialIn(error).orElseThrow();
    int status = needsLogin(denial) || request.getUserPrincipal() == null ? 401 : 403;
    return new Denial(status, precedesHandler(denial));
  }

  private static Optional<Throwable> denialIn(Throwable error) {
    return ErrorPolicy.causes(error).stream()
        .filter(cause -> needsLogin(cause)
            || Reflection.isA(cause.getClass(), SECURITY + "access.AccessDeniedException"))
        .findFirst();
  }

  private static boolean needsLogin(Throwable error) {
    return Reflection.isA(error.getClass(), SECURITY + "core.AuthenticationException");
  }

  private static boolean isTranslated() {
    return StackWalker.getInstance()
        .walk(frames -> frames.anyMatch(frame -> frame.getClassName().equals(TRANSLATOR)));
  }

  /** The answer is unknown if the stack shows neither the proof nor a handler that has run. */
  static Answer precedesHandler(Throwable denial) {
    List<String> callers =
        Stream.of(denial.getStackTrace()).map(StackTraceElement::getClassName).toList();
    if (callers.stream().anyMatch(caller -> caller.endsWith("Dispatcher"))) {
      return Answer.NO; // Another handler has forwarded the request.
    }
    if (provesEarlyDenial(callers)) {
      return Answer.YES;
    }
    if (showsHandler(callers) || callers.contains(CHECK_AFTER_METHOD)) {
      return Answer.NO;
    }
    return Answer.UNKNOWN;
  }

  /** Returns whether the key must be kept, and warns if that is only for lack of an answer. */
  public boolean mayFollowEffects() {
    if (precedesHandler == Answer.UNKNOWN) {
      Background.warnOnce("this version of Spring, or the place of the check, does not show whether"
          + " a denial came before its handler, so the 403 is stored; deny such requests before"
          + " IdempotencyFilter, or upgrade oncegate");
    }
    return !Host.countsAsUnstarted(precedesHandler);
  }

  /** The proof is a stack on which only proxies stand between Spring MVC and the check. */
  private static boolean provesEarlyDenial(List<String> callers) {
    int check = callers.lastIndexOf(CHECK_BEFORE_METHOD);
    int invoker = callers.indexOf(HANDLER_INVOKER);
    // A check that has passed stays on the stack while the method and the later checks run.
    boolean hasPassed = callers.subList(0, Math.max(check, 0)).stream()
        .anyMatch(caller -> caller.startsWith("org.springframework.aop."));
    return check >= 0 && invoker > check && !hasPassed
        && callers.subList(check, invoker).stream().allMatch(Denial::isProxy);
  }

  private static boolean showsHandler(List<String> callers) {
    // A generated class that is no known proxy may be one under a new name.
    return callers.subList(0, Math.max(callers.indexOf(HANDLER_INVOKER), 0)).stream()
        .anyMatch(caller -> !isProxy(caller) && !caller.contains("$$"));
  }

  private static boolean isProxy(String className) {
    return className.matches("(org\\.springframework|java|jdk)\\..*|.*\\$\\$SpringCGLIB\\$\\$.*");
  }
}
