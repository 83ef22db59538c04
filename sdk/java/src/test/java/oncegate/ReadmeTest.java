package oncegate;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.net.ConnectException;
import java.net.HttpURLConnection;
import java.net.InetAddress;
import java.net.Proxy;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.List;
import java.util.concurrent.FutureTask;
import oncegate.OncegateException.Indeterminate;
import org.junit.jupiter.api.Test;

/** The README's rules for a worker's exceptions. */
class ReadmeTest {
  private static final char BODY = '$';
  private static final String REDIRECT =
      "HTTP/1.1 303 See Other\r\nLocation: /receipt\r\nConnection: close\r\n\r\n";

  record Receipt(int status) {}

  @SuppressWarnings("serial")
  static final class CardDeclined extends Exception {}

  private static Operation<Receipt> payouts(OncegateClient client) {
    Operation<Receipt> payouts = client.operation("payouts", Receipt.class)
        .finalOn(CardDeclined.class);
    return payouts;
  }

  /** Takes one payment, stops listening, and sends its last words. */
  private static boolean payAndDie(ServerSocket provider, String lastWords) throws IOException {
    try (Socket connection = provider.accept()) {
      InputStream request = connection.getInputStream();
      int last = 0;
      while (last != BODY && last >= 0) {
        last = request.read();
      }
      provider.close();
      connection.getOutputStream().write(lastWords.getBytes(US_ASCII));
      return last == BODY;
    }
  }

  private static Receipt pay(URI provider) throws IOException {
    var call = (HttpURLConnection) provider.toURL().openConnection(Proxy.NO_PROXY);
    call.setDoOutput(true);
    call.getOutputStream().write(BODY);
    return new Receipt(call.getResponseCode());
  }

  @Test
  void rulesKeepTheKeyOfAProviderThatPaysAndDies() throws Exception {
    for (String lastWords : List.of("", REDIRECT)) {
      ServerSocket provider = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"));
      URI url = URI.create("http://127.0.0.1:" + provider.getLocalPort());
      FutureTask<Boolean> hasPaid = new FutureTask<>(() -> payAndDie(provider, lastWords));
      new Thread(hasPaid).start();

      Operation<Receipt> payouts = payouts(OncegateClient.inMemory());
      assertThrows(ConnectException.class, () -> payouts.run("k", 1, grant -> pay(url)));
      assertTrue(hasPaid.get());
      assertThrows(Indeterminate.class, () -> payouts.run("k", 1, grant -> pay(url)));
    }
  }
}
