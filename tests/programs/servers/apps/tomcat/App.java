import static java.nio.charset.StandardCharsets.ISO_8859_1;

import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.servlets.DefaultServlet;
import org.apache.catalina.startup.Tomcat;

/** The application of README.md for Tomcat. */
public final class App extends HttpServlet {
  private static final long serialVersionUID = 1;
  private static final String FAILURE = "the handler has failed";

  private static void record(String line) throws IOException {
    Files.writeString(Path.of("ledger"), line + "\n", StandardOpenOption.APPEND);
  }

  private static void sleep(int milliseconds) {
    LockSupport.parkNanos(milliseconds * 1_000_000L);
  }

  private static void send(HttpServletResponse response, String text) throws IOException {
    response.getOutputStream().write(text.getBytes(ISO_8859_1));
    response.flushBuffer();
  }

  private static void answer(HttpServletResponse response, int status, String text)
      throws IOException {
    response.setStatus(status);
    response.setContentLength(text.length());
    send(response, text);
  }

  @Override
  protected void service(HttpServletRequest request, HttpServletResponse response)
      throws IOException {
    String path = request.getRequestURI();
    if (path.equals("/health")) {
      if (Files.exists(Path.of("draining"))) {
        record("draining");
        response.setStatus(503);
      }
      return;
    }
    byte[] body = path.equals("/refuse") ? null : request.getInputStream().readAllBytes();
    String effect = request.getHeader("X-Effect");
    record(effect);
    switch (path) {
      case "/orders" -> {
        sleep(request.getIntHeader("X-Sleep"));
        answer(response, 201, effect);
      }
      case "/raise-before" -> throw new IllegalStateException(FAILURE);
      case "/raise-during" -> {
        send(response, "start");
        sleep(50);
        throw new IllegalStateException(FAILURE);
      }
      case "/raise-after" -> {
        answer(response, 201, effect);
        sleep(50);
        throw new IllegalStateException(FAILURE);
      }
      case "/refuse" -> answer(response, 401, "refused");
      case "/events" -> {
        response.setContentType("text/event-stream");
        response.setHeader("X-Accel-Buffering", "no");
        try {
          for (int number = 0; number < request.getIntHeader("X-Events"); number++) {
            send(response, "data: " + number + "\n\n");
            sleep(50);
          }
        } finally {
          record(effect + ":ended");
        }
      }
      case "/trailers" -> {
        response.setHeader("Trailer", "X-Checksum");
        response.setTrailerFields(() -> Map.of("X-Checksum", "5"));
        send(response, "hello");
      }
      case "/respond" -> {
        response.setStatus(request.getIntHeader("X-Status"));
        for (String line : request.getHeader("X-Headers").split("\\|")) {
          String[] parts = line.split(": ", 2);
          response.addHeader(parts[0], parts[1]);
        }
        response.getOutputStream().write(body);
      }
      default -> {
        var head = new StringBuilder(request.getMethod() + " " + path);
        head.append("?" + request.getQueryString() + "\n");
        for (String name : Collections.list(request.getHeaderNames())) {
          for (String value : Collections.list(request.getHeaders(name))) {
            head.append(name + ": " + value + "\n");
          }
        }
        answer(response, 200, head + "\n" + new String(body, ISO_8859_1));
      }
    }
  }

  public static void main(String[] arguments) throws LifecycleException {
    var tomcat = new Tomcat();
    tomcat.setPort(Integer.parseInt(System.getenv("PORT")));
    tomcat.getConnector().setProperty("address", "127.0.0.1");
    var context = tomcat.addContext("", Path.of("").toAbsolutePath().toString());
    Tomcat.addServlet(context, "app", new App()).addMapping("/");
    Tomcat.addServlet(context, "files", new DefaultServlet()).addMapping("/file.txt");
    // A standalone Tomcat installs the same hook.
    Runtime.getRuntime().addShutdownHook(new Thread(() -> {
      try {
        tomcat.stop();
      } catch (LifecycleException error) {
        throw new IllegalStateException(error);
      }
    }));
    tomcat.start();
    tomcat.getServer().await();
  }
}
