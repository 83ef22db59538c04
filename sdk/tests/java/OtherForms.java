import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletContext;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.net.URLDecoder;
import java.util.LinkedHashMap;
import java.util.Map;

/** Imitates the forms of Spring and Jetty, so that one small server can test them. */
final class OtherForms implements Filter {
  @Override
  public void doFilter(ServletRequest original, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    HttpServletRequest request = (HttpServletRequest) original;
    boolean isSpring = request.getServletPath().endsWith("/spring");
    chain.doFilter(isSpring ? spring(request) : jetty(request), response);
  }

  /** FormContentFilter consumes the body as UTF-8, and a field without "=" has a null value. */
  private static ServletRequest spring(HttpServletRequest request) throws IOException {
    Map<String, String[]> fields = new LinkedHashMap<>();
    for (String field : new String(request.getInputStream().readAllBytes(), UTF_8).split("&")) {
      String[] parts = URLDecoder.decode(field, UTF_8).split("=", 2);
      fields.put(parts[0], new String[] {parts.length == 1 ? null : parts[1]});
    }
    return new HttpServletRequestWrapper(request) {
      @Override
      public Map<String, String[]> getParameterMap() {
        return fields;
      }
    };
  }

  private static ServletRequest jetty(HttpServletRequest request) {
    return new HttpServletRequestWrapper(request) {
      @Override
      public ServletContext getServletContext() {
        Class<?>[] types = {ServletContext.class};
        return (ServletContext) Proxy.newProxyInstance(
            types[0].getClassLoader(), types, (proxy, getServerInfo, none) -> "jetty/12.0.16");
      }
    };
  }
}
