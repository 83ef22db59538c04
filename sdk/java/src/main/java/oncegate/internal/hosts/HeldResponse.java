package oncegate.internal.hosts;

import jakarta.servlet.ServletOutputStream;
import jakarta.servlet.WriteListener;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.io.ByteArrayOutputStream;
import java.io.FilterWriter;
import java.io.IOException;
import java.io.OutputStream;
import java.io.OutputStreamWriter;
import java.io.PrintWriter;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.util.Locale;

/**
 * Holds a response's status and body until it ends or exceeds the limit. Its headers go to the
 * container, which knows their rules, and which sends nothing before the body.
 */
final class HeldResponse extends HttpServletResponseWrapper {
  private final HeldExchange exchange;
  private final ByteArrayOutputStream buffer = new ByteArrayOutputStream();
  private final Body body = new Body();
  private int status = SC_OK;
  private boolean isCommitted;
  private boolean isClosed;
  /** Whether a status or a part of the body has come since the last try to reset the buffer. */
  private boolean isTouched;
  private PrintWriter writer;
  private Writer encoder;
  /** Set by sendError, whose page the container renders. */
  private boolean isError;
  private String errorMessage;
  /** Takes the remainder of the body once the outcome is reported. */
  private volatile OutputStream rest;

  HeldResponse(HttpServletResponse response, HeldExchange exchange) {
    super(response);
    this.exchange = exchange;
  }

  /** Reports and sends the response, which the application has finished. */
  void end() throws IOException {
    drainEncoder();
    if (rest == null) {
      forward();
    }
  }

  void discard() {
    rest = OutputStream.nullOutputStream();
  }

  /** Spring resets the buffer before it handles an exception, so only later writes answer that. */
  boolean isUntouchedSinceReset() throws IOException {
    drainEncoder();
    return !isTouched;
  }

  boolean awaitsErrorPage() {
    return isError;
  }

  @Override
  public int getStatus() {
    return status;
  }

  @Override
  public void setStatus(int value) {
    status = isCommitted() ? status : value;
    isTouched |= !isCommitted();
  }

  @Override
  public void setContentLength(int length) {
    // A container may end the response when it has the length.
  }

  @Override
  public void setContentLengthLong(long length) {
    // As above.
  }

  @Override
  public void setLocale(Locale locale) {
    super.setLocale(locale);
    if (locale != null) {
      setHeader("Content-Language", locale.toLanguageTag());
    }
  }

  @Override
  public void sendError(int code) {
    sendError(code, null);
  }

  @Override
  public void sendError(int code, String message) {
    endWith(code, true);
    isError = true;
    errorMessage = message;
  }

  @Override
  public void sendRedirect(String location) {
    sendRedirect(location, SC_FOUND, true);
  }

  // Servlet 6.1 adds these three.
  public void sendRedirect(String location, int code) {
    sendRedirect(location, code, true);
  }

  public void sendRedirect(String location, boolean clearBuffer) {
    sendRedirect(location, SC_FOUND, clearBuffer);
  }

  public void sendRedirect(String location, int code, boolean clearBuffer) {
    endWith(code, clearBuffer);
    setHeader("Location", location);
  }

  @Override
  public boolean isCommitted() {
    return isCommitted || rest != null;
  }

  @Override
  public void flushBuffer() throws IOException {
    drainEncoder();
    isCommitted = true;
    if (rest != null) {
      rest.flush();
    }
  }

  @Override
  public void resetBuffer() {
    try {
      if (rest == null) {
        drainEncoder();
      }
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
    isTouched = false;
    if (isCommitted()) {
      throw new IllegalStateException("the response is committed");
    }
    buffer.reset();
  }

  @Override
  public void reset() {
    resetBuffer();
    super.reset();
    super.setStatus(SC_INTERNAL_SERVER_ERROR);
    status = SC_OK;
    writer = null;
  }

  @Override
  public ServletOutputStream getOutputStream() {
    return body;
  }

  @Override
  public PrintWriter getWriter() throws IOException {
    if (writer == null) {
      setCharacterEncoding(getCharacterEncoding());
      OutputStream unflushed = new OutputStream() {
        @Override
        public void write(int value) throws IOException {
          body.write(value);
        }

        @Override
        public void write(byte[] data, int offset, int length) throws IOException {
          body.write(data, offset, length);
        }
      };
      encoder = new OutputStreamWriter(unflushed, getCharacterEncoding());
      writer = new PrintWriter(new FilterWriter(encoder) {
        @Override
        public void flush() throws IOException {
          flushBuffer();
        }

        @Override
        public void close() throws IOException {
          body.close();
        }
      });
    }
    return writer;
  }

  private void endWith(int code, boolean clearBuffer) {
    if (clearBuffer || isCommitted()) {
      resetBuffer();
    }
    status = code;
    isTouched = true;
    isCommitted = true;
    isClosed = true;
  }

  private void drainEncoder() throws IOException {
    if (encoder != null) {
      encoder.flush();
    }
  }

  private void forward() throws IOException {
    discard();
    if (!exchange.report(status, buffer.toByteArray())) {
      return;
    }
    if (isError) {
      super.sendError(status, errorMessage);
    } else {
      rest = super.getOutputStream();
      buffer.writeTo(rest);
    }
  }

  private final class Body extends ServletOutputStream {
    @Override
    public void write(int value) throws IOException {
      write(new byte[] {(byte) value}, 0, 1);
    }

    @Override
    public void write(byte[] data, int offset, int length) throws IOException {
      if (isClosed) {
        return;
      }
      if (rest != null) {
        rest.write(data, offset, length);
        return;
      }
      buffer.write(data, offset, length);
      isTouched |= length > 0;
      if (buffer.size() > Headers.BODY_MAX) {
        forward();
      }
    }

    @Override
    public void flush() throws IOException {
      flushBuffer();
    }

    @Override
    public void close() throws IOException {
      flushBuffer();
      isClosed = true;
    }

    @Override
    public boolean isReady() {
      return true;
    }

    @Override
    public void setWriteListener(WriteListener listener) {
      exchange.async().start(() -> {
        try {
          listener.onWritePossible();
        } catch (IOException | RuntimeException error) {
          listener.onError(error);
        }
      });
    }
  }
}
