package shop;

import jakarta.servlet.http.HttpServletResponse;
import java.io.EOFException;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.io.Writer;
import java.util.concurrent.Callable;
import oncegate.Journal;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestParam;
import org.springframework.web.bind.annotation.RestController;

/** Handlers whose provider closes the connection, which Spring takes for its own client's doing. */
@RestController
class Disconnects {
  private final Journal journal;

  Disconnects(Journal journal) {
    this.journal = journal;
  }

  @PostMapping("/trials/disconnect")
  public void run(@RequestParam String id, HttpServletResponse response) throws IOException {
    journal.begin();
    // This is how the JDK's HttpClient fails.
    IOException closed = new IOException("received no bytes", new EOFException());
    switch (id.substring(id.indexOf('-') + 1)) {
      case "empty" -> { }
      case "ignored" -> throw new UnsupportedOperationException();
      case "mapped" -> throw new UncheckedIOException(closed);
      case "written" -> throw new IllegalStateException(closed);
      case "status" -> {
        response.setStatus(HttpServletResponse.SC_CREATED);
        throw closed;
      }
      case "partial" -> {
        response.getWriter().append("[").flush();
        response.getWriter().append("1,");
        throw closed;
      }
      default -> throw closed;
    }
  }

  @PostMapping("/trials/disconnect-later")
  public Callable<String> later() {
    return () -> {
      journal.begin();
      throw new IOException("Connection reset by peer");
    };
  }

  @ExceptionHandler(UnsupportedOperationException.class)
  void ignore() {}

  @ExceptionHandler(UncheckedIOException.class)
  ResponseEntity<Void> map() {
    return ResponseEntity.ok().build();
  }

  @ExceptionHandler(IllegalStateException.class)
  void write(Writer body) throws IOException {
    body.write("pending");
  }
}
