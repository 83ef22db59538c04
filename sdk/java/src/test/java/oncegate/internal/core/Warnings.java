package oncegate.internal.core;

import java.io.ByteArrayOutputStream;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.logging.StreamHandler;

/** Collects the library's log. */
public final class Warnings {
  private Warnings() {}

  public static String during(Runnable action) {
    var text = new ByteArrayOutputStream();
    var handler = new StreamHandler(text, new SimpleFormatter());
    Logger log = Logger.getLogger("oncegate");
    log.addHandler(handler);
    try {
      action.run();
    } finally {
      log.removeHandler(handler);
      handler.close();
    }
    return text.toString();
  }
}
