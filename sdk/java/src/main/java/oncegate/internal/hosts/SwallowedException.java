package oncegate.internal.hosts;

import jakarta.servlet.RequestDispatcher;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import java.io.IOException;
import oncegate.internal.core.Reflection;

/**
 * Spring MVC takes an exception for a disconnect of its own client if it ends in an EOFException or
 * a broken pipe, although a call to a provider fails in the same way. It then responds with
 * nothing, which looks like an empty 200, or in later versions with the error page of a 500.
 */
final class SwallowedException {
  /** The value of the public DispatcherServlet.EXCEPTION_ATTRIBUTE. */
  private static final String ATTRIBUTE =
      "org.springframework.web.servlet.DispatcherServlet.EXCEPTION";
  private static final String HELPER = "org.springframework.web.util.DisconnectedClientHelper";

  private SwallowedException() {}

  /** Throws such an exception, unless the application has turned it into a response. */
  static void rethrow(ServletRequest request, HeldResponse response)
      throws IOException, ServletException {
    if (!(request.getAttribute(ATTRIBUTE) instanceof Throwable error) || !isDisconnect(error)) {
      return;
    }

    boolean hasSpringsPage = response.awaitsErrorPage()
        && request.getAttribute(RequestDispatcher.ERROR_EXCEPTION) == error;
    if (hasSpringsPage || response.isUntouchedSinceReset()) {
      throw new ServletException("the handler has failed without a response", error);
    }
  }

  private static boolean isDisconnect(Throwable error) {
    // Before 6.1, Spring has no such class, and swallows nothing.
    Class<?> helper = Reflection.find(HELPER, Thread.currentThread().getContextClassLoader());
    return helper != null
        && Boolean.TRUE.equals(Reflection.call(helper, "isClientDisconnectedException", error));
  }
}
