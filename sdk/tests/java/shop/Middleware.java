package shop;

import jakarta.servlet.http.HttpServletRequest;
import java.util.List;
import oncegate.IdempotencyFilter;
import oncegate.OncegateClient;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** Protects the shop without a gateway. */
@Configuration
@ConditionalOnProperty("claims.url")
class Middleware {
  @Bean
  OncegateClient client(@Value("${claims.url}") String url) {
    return OncegateClient.builder(List.of(url), "dev").build();
  }

  @Bean
  IdempotencyFilter idempotency(OncegateClient client) {
    return new IdempotencyFilter(client, HttpServletRequest::getRemoteUser);
  }
}
