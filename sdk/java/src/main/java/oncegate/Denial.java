package oncegate;

import jakarta.servlet.http.HttpServletRequest;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;

/** An exception that Spring Security's filter will turn into a 401 or 403, outside our filters. */
record Denial(int status, boolean precedesHandler) {
  private static final String SECURITY = "org.springframework.security.";
  private static final String TRANSLATOR = SECURITY + "web.access.ExceptionTranslationFilter";
  private static final String CHECK_BEFORE_METHOD =
      SECURITY + "authorization.method.AuthorizationManagerBeforeMethodInterceptor";
  private static final String HANDLER_INVOKER =
      "org.springframework.web.method.support.InvocableHandlerMethod";

  static Optional<Denial> of(Throwable error, HttpServletRequest request) {
    for (Throwable cause : ErrorPolicy.causes(error)) {
      Class<?> type = cause.getClass();
      boolean needsLogin = Reflection.isA(type, SECURITY + "core.AuthenticationException");
      boolean isDenied = Reflection.isA(type, SECURITY + "access.AccessDeniedException");
      if ((needsLogin || isDenied) && isTranslated()) {
        int status = needsLogin || request.getUserPrincipal() == null ? 401 : 403;
        return Optional.of(new Denial(status, precedesHandler(cause)));
      }
    }
    return Optional.empty();
  }

  private static boolean isTranslated() {
    return StackWalker.getInstance()
        .walk(frames -> frames.anyMatch(frame -> frame.getClassName().equals(TRANSLATOR)));
  }

  /** The proof is a stack on which only proxies stand between Spring MVC and the check. */
  private static boolean precedesHandler(Throwable denial) {
    List<String> callers =
        Stream.of(denial.getStackTrace()).map(StackTraceElement::getClassName).toList();
    int check = callers.lastIndexOf(CHECK_BEFORE_METHOD);
    int invoker = callers.indexOf(HANDLER_INVOKER);
    // A check that has passed stays on the stack while the method and the later checks run.
    boolean hasPassed = callers.subList(0, Math.max(check, 0)).stream()
        .anyMatch(caller -> caller.startsWith("org.springframework.aop."));
    boolean isForwarded = callers.stream().anyMatch(caller -> caller.endsWith("Dispatcher"));
    return check >= 0 && invoker > check && !hasPassed && !isForwarded
        && callers.subList(check, invoker).stream().allMatch(Denial::isProxy);
  }

  private static boolean isProxy(String className) {
    return className.matches("(org\\.springframework|java|jdk)\\..*|.*\\$\\$SpringCGLIB\\$\\$.*");
  }
}
