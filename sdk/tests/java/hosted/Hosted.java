package hosted;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeoutException;
import oncegate.IdempotencyFilter;
import oncegate.OncegateClient;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.context.annotation.Bean;
import org.springframework.http.HttpStatus;
import org.springframework.http.MediaType;
import org.springframework.http.ResponseEntity;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;

/** The application of ../../host_harness.py. The property "style" selects its handler. */
@SpringBootApplication(proxyBeanMethods = false)
@RestController
public class Hosted {
  private final HttpClient http = HttpClient.newBuilder()
      .version(HttpClient.Version.HTTP_1_1).proxy(HttpClient.Builder.NO_PROXY).build();

  @Value("${style}")
  private String style;

  public static void main(String[] arguments) {
    SpringApplication.run(Hosted.class, arguments);
  }

  @Bean
  static OncegateClient client() {
    return OncegateClient.builder(List.of(System.getenv("ONCEGATE_URL")), "dev").build();
  }

  @Bean
  @ConditionalOnProperty(name = "middleware", matchIfMissing = true)
  static IdempotencyFilter idempotency(OncegateClient client) {
    return new IdempotencyFilter(client, request -> "alice");
  }

  @PostMapping({"/pay", "/money"})
  Object pay(@RequestBody String payment, HttpServletResponse response) throws IOException {
    long limit = Long.parseLong(System.getenv("TIMEOUT_MS"));
    return switch (style) {
      case "async" -> charge(payment);
      case "or-timeout" -> charge(payment).orTimeout(limit, MILLISECONDS);
      case "virtual" -> {
        if (!Thread.currentThread().toString().startsWith("VirtualThread")) {
          throw new IllegalStateException("the request has a platform thread");
        }
        yield charge(payment).join();
      }
      case "late-failure" -> {
        response.getOutputStream().write(new byte[2 << 20]); // Too large to be held back.
        throw new IllegalStateException("the commit has failed");
      }
      default -> throw new IllegalArgumentException(style);
    };
  }

  @ExceptionHandler(TimeoutException.class)
  ResponseEntity<Void> timedOut() {
    return ResponseEntity.status(HttpStatus.SERVICE_UNAVAILABLE).build();
  }

  private CompletableFuture<ResponseEntity<String>> charge(String payment) {
    HttpRequest call = HttpRequest.newBuilder(URI.create(System.getenv("PROVIDER_URL")))
        .POST(BodyPublishers.ofString(payment)).build();
    return http.sendAsync(call, BodyHandlers.ofString()).thenApply(receipt -> ResponseEntity
        .status(HttpStatus.CREATED).contentType(MediaType.APPLICATION_JSON).body(receipt.body()));
  }
}
