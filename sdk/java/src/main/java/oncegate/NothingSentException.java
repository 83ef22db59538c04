package oncegate;

/**
 * Thrown by work or a request handler that had no effect. The key is released and can run again,
 * so use it only if nothing can have taken effect, such as before the first request. A refused
 * connection is no proof, because an HTTP client may have been resending or following a redirect.
 */
public class NothingSentException extends RuntimeException {
  private static final long serialVersionUID = 1;

  public NothingSentException(String message) {
    super(message);
  }

  public NothingSentException(Throwable cause) {
    super(cause);
  }
}
