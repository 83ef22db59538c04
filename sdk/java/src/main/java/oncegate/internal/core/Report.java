package oncegate.internal.core;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.JsonNodeFactory;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;

/** What an attempt tells the operator about its steps, in its marker. */
public final class Report {
  private static final int BYTES_MAX = 1500;
  private static final int VERIFY_BYTES_MAX = 12_000;
  private static final int STEP_BYTES_MIN = 20;
  private static final int TYPE_MAX = 64;
  private static final int DETAIL_MAX = 200;

  private final ObjectNode head = JsonNodeFactory.instance.objectNode();
  private final Map<String, ObjectNode> steps = new LinkedHashMap<>();
  private final Set<String> warnings = new TreeSet<>();
  private final Set<String> timeoutsByName = new TreeSet<>();
  private boolean isWanted;
  private boolean isLost;
  private boolean hasDetails;
  private boolean isSent;

  synchronized void requested(Header request) {
    isWanted = request.wantsReport();
    isLost = request.isLost();
    if (request.isVerified()) {
      head.put("verify", true);
    }
  }

  synchronized void began(StoredJournal journal) {
    head.put("began", journal.began());
    journal.steps().values().forEach(step -> loaded(journal, step));
  }

  public synchronized void includeDetails() {
    hasDetails = true;
  }

  /** Keeps the first fate, because a transaction that runs again meets the decision twice. */
  synchronized void decided(String fate) {
    head.putIfAbsent("decision", head.textNode(fate));
  }

  synchronized void warned(String code) {
    warnings.add(code);
  }

  /** Notes a step whose error would be final but for its name. */
  synchronized void timedOutByName(String step) {
    timeoutsByName.add(step);
  }

  synchronized void forgetFailure() {
    head.remove(List.of("step", "error", "message"));
  }

  synchronized void interrupted() {
    head.put("interrupted", true);
  }

  synchronized void loaded(StoredJournal journal, StoredStep step) {
    pending(step.name(), step.kind());
    started(step.name(), journal.starts().get(step.name()), step.providerKey().orElse(null));
    ended(step.name(), journal.outcome(step.name()));
  }

  synchronized void pending(String name, String kind) {
    ObjectNode step = head.objectNode().put("name", name).put("state", "pending");
    if (!kind.equals(Recorder.FAILED)) {
      step.put("kind", switch (kind) {
        case Recorder.KEYED_CALL -> Recorder.CALL;
        case Recorder.READ -> Recorder.TRANSACTION;
        default -> kind;
      });
    }
    steps.put(name, step);
  }

  synchronized void started(String name, String attempt, String key) {
    ObjectNode step = steps.get(name).put("state", "open").put("start", attempt);
    if (key != null) {
      step.put("key", key);
    }
  }

  /** Returns whether the call's work may begin, which it may not after the marker. */
  synchronized boolean starting(String name, String attempt, String key) {
    started(name, attempt, key);
    return !isSent;
  }

  /** Returns whether a marker has told which steps have started. */
  synchronized boolean isSent() {
    return isSent;
  }

  /** Takes only an outcome that is committed, because a later attempt must find every result. */
  public synchronized void ended(String name, StoredOutcome outcome) {
    ObjectNode step = steps.get(name);
    if (outcome.result() != null) {
      step.put("state", "finished").remove("start");
      step.put("result", cut(outcome.result(), DETAIL_MAX));
    } else if (outcome.error() != null) {
      JsonNode error = Json.parse(outcome.error().getBytes(UTF_8));
      step.put("state", "failed").remove(List.of("start", "kind"));
      describe(step, error.path("type").asText(), error.path("message").asText());
    }
  }

  /** Keeps the first block, or else the first failure. The name is null outside a step. */
  synchronized void failed(String name, Throwable thrown) {
    Throwable error = ErrorPolicy.unwrap(thrown);
    if (error instanceof Failure block && Failures.isBlock(block)) {
      if (!head.has("reason")) {
        head.put("reason", block.word).remove(List.of("step", "error", "message"));
        Failures.step(block).ifPresent(it -> head.put("step", it));
      }
      return;
    }
    Class<?> type = error.getClass();
    String typeName = (type.isAnonymousClass() ? type.getSuperclass() : type).getSimpleName();
    if (steps.containsKey(name) && !steps.get(name).has("error")) {
      describe(steps.get(name), typeName, error.getMessage());
    }
    if (!head.has("reason") && !head.has("error")) {
      describe(name == null ? head : head.put("step", name), typeName, error.getMessage());
    }
  }

  /** Adds the report to a marker, if the server has asked for it. */
  synchronized String appendTo(String marker) {
    isSent = true;
    boolean isSettled =
        !isLost && marker.startsWith(Finish.COMPLETE) && !marker.contains("; effects");
    if (!head.has("verify") && (!isWanted || isSettled)) {
      return marker;
    }
    ObjectNode report = head.deepCopy();
    if (head.has("verify") && !warnings.isEmpty()) {
      warnings.forEach(report.putArray("warnings")::add);
    }
    if (!marker.startsWith(Finish.INCOMPLETE)) {
      report.remove(List.of("error", "message"));
    } else if (timeoutsByName.contains(head.path("step").asText())) {
      report.put("reason", "timeout_name");
    }
    ArrayNode list = report.arrayNode();
    if (head.has("began")) {
      steps.values().forEach(step -> list.add(step.deepCopy()));
      report.put("finished", list.findValues("result").size()).set("steps", list);
    }
    shrink(report, list, head.has("verify") ? VERIFY_BYTES_MAX : BYTES_MAX);
    String encoded = Base64.getUrlEncoder().withoutPadding().encodeToString(Json.bytes(report));
    return marker + "; report=\"" + encoded + "\"";
  }

  private void shrink(ObjectNode report, ArrayNode list, int limit) {
    for (String detail : List.of("result", "message")) {
      if (!hasDetails || exceeds(report, limit)) {
        report.remove(detail);
        list.forEach(step -> ((ObjectNode) step).remove(detail));
      }
    }
    for (boolean isOpen : List.of(false, true)) {
      for (int index = list.size() - 1; index >= 0 && exceeds(report, limit); index--) {
        JsonNode step = list.get(index);
        if (step.has("start") == isOpen && !step.get("name").equals(report.get("step"))) {
          list.remove(index);
          report.put("omitted", steps.size() - list.size());
        }
      }
    }
  }

  private static boolean exceeds(JsonNode report, int bytes) {
    int least = report.path("steps").size() * STEP_BYTES_MIN;
    return least > bytes || Json.bytes(report).length > bytes;
  }

  private static void describe(ObjectNode target, String type, String message) {
    target.put("error", cut(type, TYPE_MAX));
    if (message != null && !message.isEmpty()) {
      target.put("message", cut(message, DETAIL_MAX));
    }
  }

  /** Also replaces unpaired surrogates, with which the server could not decode the report. */
  private static String cut(String text, int length) {
    int[] kept = text.codePoints().limit(length).toArray();
    return new String(new String(kept, 0, kept.length).getBytes(UTF_8), UTF_8);
  }
}
