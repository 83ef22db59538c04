package shop;

import com.stripe.StripeClient;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.security.config.Customizer;
import org.springframework.security.config.annotation.method.configuration.EnableMethodSecurity;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.web.SecurityFilterChain;

/** The README's application. ../../test_java_spring_boot.py runs it. */
@SpringBootApplication
@EnableMethodSecurity
public class Shop {
  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }

  @Bean
  StripeClient stripe(@Value("${stripe.url}") String url, @Value("${stripe.key}") String key) {
    return StripeClient.builder().setApiBase(url).setApiKey(key).setMaxNetworkRetries(0).build();
  }

  /** Other paths are public, so a prefix that hid the path would skip the login. */
  @Bean
  SecurityFilterChain security(HttpSecurity http) throws Exception {
    return http.securityMatcher("/payments", "/trials/**")
        .authorizeHttpRequests(requests -> requests.anyRequest().authenticated())
        .httpBasic(Customizer.withDefaults())
        .csrf(csrf -> csrf.disable())
        .build();
  }

  @Bean
  UserDetailsService users() {
    return name -> User.withUsername(name).password("{noop}test")
        .roles(name.equals("alice") ? "CUSTOMER" : "GUEST").build();
  }
}
