package shop;

import graphql.schema.DataFetchingEnvironment;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.graphql.autoconfigure.GraphQlSourceBuilderCustomizer;
import org.springframework.context.annotation.Bean;
import org.springframework.core.io.ByteArrayResource;
import org.springframework.graphql.execution.RuntimeWiringConfigurer;
import org.springframework.graphql.server.TimeoutWebGraphQlInterceptor;
import org.springframework.graphql.server.WebGraphQlInterceptor;
import reactor.core.publisher.Mono;

/** Prints a line for each charge. The header `Fail` says how a request fails after its charge. */
@SpringBootApplication
public class Shop {
  private static final long LIMIT_MILLIS = 1000;
  private static final String SCHEMA = """
      type Query { ready: Boolean }
      type Mutation { charge(order: String!, millis: Int = 0): Boolean }
      """;

  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }

  private static Mono<Boolean> charge(DataFetchingEnvironment field) {
    System.out.println("charged " + field.getArgument("order"));
    int millis = field.getArgumentOrDefault("millis", 0);
    return Mono.just(true).delayElement(Duration.ofMillis(millis));
  }

  @Bean
  GraphQlSourceBuilderCustomizer schema() {
    var schema = new ByteArrayResource(SCHEMA.getBytes(StandardCharsets.UTF_8));
    return source -> source.schemaResources(schema);
  }

  @Bean
  RuntimeWiringConfigurer resolvers() {
    return wiring -> wiring.type("Mutation", type -> type.dataFetcher("charge", Shop::charge));
  }

  @Bean
  WebGraphQlInterceptor failures() {
    var timeout = new TimeoutWebGraphQlInterceptor(Duration.ofMillis(LIMIT_MILLIS));
    var later = CompletableFuture.delayedExecutor(LIMIT_MILLIS, TimeUnit.MILLISECONDS);
    return (request, chain) -> switch (String.valueOf(request.getHeaders().getFirst("fail"))) {
      case "timeout" -> timeout.intercept(request, chain);
      case "exception" -> chain.next(request).then(Mono.error(new IllegalStateException()));
      case "cancel" -> {
        request.configureExecutionInput((input, builder) -> {
          later.execute(input::cancel);
          return input;
        });
        yield chain.next(request);
      }
      default -> chain.next(request);
    };
  }
}
