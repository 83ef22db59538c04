package oncegate;

import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Optional;

/**
 * Finishes a request's attempt before its response is sent, and tells oncegate in a header whether
 * the outcome is known. Register it after any {@link IdempotencyFilter}, with async support, for
 * the REQUEST and ASYNC dispatcher types.
 */
public final class JournalFilter implements Filter {
  static final String STATE = JournalFilter.class.getName();

  private final Journal journal;

  /** The marking is null if the request has no journal. */
  private record State(Journal journal, AttemptSlot slot, Marking marking) {}

  public JournalFilter(Journal journal) {
    this.journal = Objects.requireNonNull(journal, "journal");
  }

  /**
   * Begins the request's attempt. Call it after authentication. If the request has no
   * Idempotency-Journal header, the attempt runs its steps and records nothing.
   */
  public static Attempt begin(ServletRequest request) {
    State state = (State) request.getAttribute(STATE);
    if (state == null) {
      throw new JournalException("register a JournalFilter, after any IdempotencyFilter");
    }
    return state.slot().fill(state.journal()).begin();
  }

  @Override
  public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    State state = (State) request.getAttribute(STATE);
    DispatcherType type = request.getDispatcherType();
    if (state == null && type != DispatcherType.ERROR) {
      filter((HttpServletRequest) request, (HttpServletResponse) response, chain);
    } else if (type == DispatcherType.ASYNC && state.marking() != null) {
      state.marking().dispatch(chain, request, response);
    } else {
      chain.doFilter(request, response);
    }
    boolean isOutermost = type == DispatcherType.REQUEST || type == DispatcherType.ASYNC;
    if (isOutermost && !request.isAsyncStarted()
        && request.getAttribute(STATE) instanceof State ended && ended.marking() == null) {
      ended.slot().review(((HttpServletResponse) response).getStatus());
    }
  }

  private void filter(HttpServletRequest request, HttpServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    List<String> lines = Collections.list(request.getHeaders(JournalHeader.NAME));
    if (lines.isEmpty()) {
      request.setAttribute(STATE, new State(journal, new AttemptSlot(null), null));
      chain.doFilter(request, response);
      return;
    }
    AttemptSlot slot = new AttemptSlot(String.join(", ", lines));
    Marking marking = new Marking(slot, response, IdempotencyFilter.grant(request).isPresent());
    request.setAttribute(STATE, new State(journal, slot, marking));
    marking.start(chain, request);
  }

  /** The response is withheld because an exception handler can still change its status. */
  private static final class Marking extends HeldExchange {
    private final AttemptSlot slot;
    private final boolean isGranted;

    Marking(AttemptSlot slot, HttpServletResponse client, boolean isGranted) {
      super(client);
      this.slot = slot;
      this.isGranted = isGranted;
    }

    @Override
    boolean responded(int status, byte[] body) {
      String outcome = Objects.toString(client.getHeader("Idempotency-Outcome"), "");
      boolean isOpen = !client.isCommitted();
      boolean isFinal = isOpen && !outcome.matches("(?i)\\s*(retryable|unknown).*");
      slot.finish(isFinal ? status : 500).ifPresent(it -> client.setHeader(JournalHeader.NAME, it));
      client.setStatus(status);
      return isOpen;
    }

    /** Responds here, because a container may drop the headers when it handles an exception. */
    @Override
    boolean failed(Throwable error, boolean hasBegun) throws IOException {
      slot.blame(error);
      Optional<String> marker = slot.finish(500);
      if (marker.isEmpty() || !reset()) {
        return false;
      }
      client.setHeader(JournalHeader.NAME, marker.get());
      client.setStatus(500);
      if (isGranted) {
        return false; // IdempotencyFilter reports the exception.
      }
      Background.LOG.log(Level.ERROR, "an attempt has failed", error);
      client.sendError(500);
      return true;
    }
  }
}
