import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeFalse;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketTimeoutException;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import oncegate.Attempt;
import oncegate.FinalException;
import oncegate.Journal;
import oncegate.JournalException;
import oncegate.OncegateClient;
import oncegate.OncegateException;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The journal with Spring and HikariCP. ../test_journal_go_java.py provides the database. */
final class DatabaseTest {
  private static final boolean IS_MYSQL = Database.URL.getScheme().equals("mysql");
  private static final Optional<String> BLOCKED = Optional.of("blocked; step=\"save\"");
  /** Spring loads its error codes inside the first step that fails, which can be slow. */
  private static final Duration IDLE = Duration.ofMinutes(1);

  private final String id = UUID.randomUUID().toString();
  private final String header = "\"%s\"; since=%d; digest=\"d\"; retention=9999; provider=9999"
      .formatted(id, System.currentTimeMillis());
  private final AtomicInteger runs = new AtomicInteger();
  private Database.Template db = new Database.Template(1);

  @BeforeAll
  static void createTables() {
    new Database().journal().createTables();
  }

  @Test
  void theReadmeRefundsOnce() throws Exception {
    db = new Database.Spring(1);
    db.jdbc.execute("CREATE TABLE tickets (seat int UNIQUE, charge text)");
    Tickets shop = new Tickets(db.jdbc, new Tickets.Provider(new ArrayList<>()));
    Journal journal = db.journal().idleTimeout(IDLE);
    assertEquals(201, shop.checkout(journal.beginHeader(null), new Tickets.Order(7)));
    for (int round = 0; round < 2; round++) {
      Attempt attempt = journal.beginHeader(header);
      int status = shop.checkout(attempt, new Tickets.Order(7));
      assertEquals(Optional.of("complete; start-over"), attempt.finish(status));
    }
    assertEquals(List.of("charge", "charge", "refund"), shop.provider().calls());
  }

  @Test
  void aRunIsRefusedInsideATransactionThatCouldLoseItsWrites() throws Exception {
    HttpServer cluster = replayingCluster();
    String endpoint = "http://127.0.0.1:" + cluster.getAddress().getPort();
    try (var client = OncegateClient.builder(List.of(endpoint), "dev").build()) {
      var payouts = client.operation("payouts", int.class);
      Runnable pay = () -> payouts.run(id, 1, grant -> 0);
      var error = assertThrows(OncegateException.class,
          () -> db.transactionTemplate.executeWithoutResult(status -> pay.run()));
      assertTrue(error.getMessage().contains("outsideTransaction"), error.getMessage());
      assertEquals(0, runs.get());

      var reading = new TransactionTemplate(db.manager);
      reading.setReadOnly(true);
      reading.executeWithoutResult(status -> pay.run());
      db.transactionTemplate.executeWithoutResult(status -> {
        payouts.outsideTransaction().run(id, 1, grant -> 0);
        OncegateClient.inMemory().operation("payouts", int.class).run(id, 1, grant -> 0);
        afterCommit(pay);
      });
      assertEquals(3, runs.get());
    } finally {
      cluster.stop(0);
    }
  }

  /** It counts each claim as a run, and replays the result 7. */
  private HttpServer replayingCluster() throws IOException {
    byte[] replay = """
        {"state": "completed", "response": {"status": 200, "body_base64": "Nw=="}}""".getBytes();
    HttpServer cluster = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    cluster.createContext("/", claim -> {
      runs.incrementAndGet();
      claim.getResponseHeaders().set("Content-Type", "application/json");
      claim.sendResponseHeaders(200, replay.length);
      claim.getResponseBody().write(replay);
      claim.close();
    });
    cluster.start();
    return cluster;
  }

  @Test
  void aConstraintIsFinalInEveryAttempt() {
    db = new Database.Spring(1);
    db.jdbc.execute("CREATE TABLE seats (seat int UNIQUE)");
    Journal journal = db.journal().idleTimeout(IDLE);
    for (int round = 0; round < 2; round++) {
      Attempt attempt = journal.beginHeader(header).finalOn(DuplicateKeyException.class);
      var error = assertThrows(FinalException.class, () -> attempt.transaction(
          "save", int.class, it -> save(it) + db.jdbc.update("INSERT INTO seats VALUES (1), (1)")));
      assertEquals("DuplicateKeyException", error.type());
      assertFalse(journal.errors(id).get("save").contains("seat"));
      assertEquals(Optional.of("complete"), attempt.finish(409));
    }
    assertEquals(List.of(1, 0, 1), List.of(runs.get(), rows(), journal.errors(id).size()));
    String isRestored = "SELECT @@session.wait_timeout = @@global.wait_timeout";
    assertTrue(!IS_MYSQL || db.jdbc.queryForObject(isRestored, Boolean.class));
  }

  @Test
  void noWorkBeginsAfterTheMarker() throws Exception {
    assumeFalse(IS_MYSQL, "applies only to PostgreSQL");
    Journal journal = new Database().journal();
    Attempt attempt = journal.beginHeader(header + "; report");
    String waiting = "SELECT FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))";

    Future<?> receipt = db.transactionTemplate.execute(status -> {
      db.jdbc.queryForList("SELECT FROM oncegate_journals WHERE journal_key = ? FOR UPDATE", id);
      var call =
          new FutureTask<>(() -> attempt.callOnce("receipt", int.class, runs::incrementAndGet));
      new Thread(call).start();
      while (db.jdbc.queryForList(waiting).isEmpty()) {
        Thread.yield();
      }

      Thread.currentThread().interrupt(); // This ends the wait for the running step.
      String report = attempt.finish(500).orElseThrow().split("\"")[1];
      Thread.interrupted();
      assertTrue(new String(Base64.getUrlDecoder().decode(report)).contains("pending"));
      return call;
    });

    assertTrue(assertThrows(Exception.class, receipt::get).getMessage().contains("was starting"));
    assertEquals(0, runs.get());
    assertEquals(List.of(), journal.inspect(id).orElseThrow().steps());
  }

  @Test
  void aRequiredJournalTakesNoTimeoutForFinal() {
    Journal journal = db.journal();
    String always = header + "; required; entry=always";
    String refusal =
        assertThrows(JournalException.class, () -> journal.beginHeader(always)).marker();
    Attempt attempt = journal.beginHeader(always + refusal.replace("wrong-database", ""));

    assertThrows(TimeoutException.class,
        () -> attempt.finalOn(TimeoutException.class).call("lookup", int.class, key -> {
          throw new TimeoutException();
        }));
    assertTrue(attempt.finish(201).orElseThrow().startsWith("incomplete"));
  }

  @Test
  void aDeferredConstraintIsFinalToo() {
    String timing = IS_MYSQL ? "" : "DEFERRABLE INITIALLY DEFERRED";
    db.jdbc.execute("CREATE TABLE rooms (room int UNIQUE " + timing + ")");
    Attempt attempt = db.journal().beginHeader(header)
        .finalOn(SQLException.class, it -> it.getSQLState().startsWith("23"));
    assertThrows(FinalException.class, () -> attempt.transaction("save", int.class,
        it -> it.createStatement().executeUpdate("INSERT INTO rooms VALUES (1), (1)")));
    assertEquals(Optional.of("complete"), attempt.finish(201));
  }

  @Test
  void aTransactionAroundAStepIsRefusedWithOrWithoutAnAdapter() {
    for (Journal journal : List.of(db.journal(), new Database.Spring(1).journal())) {
      for (String given : new String[] {header, null}) {
        Attempt attempt = journal.beginHeader(given);
        assertFails("@Transactional", () -> db.transactionTemplate.execute(
            status -> attempt.call("charge", int.class, key -> runs.incrementAndGet())));
      }
    }
    assertEquals(0, runs.get());
  }

  @Test
  void workThatCatchesAnErrorWhichDoomsItsTransactionFails() {
    assumeFalse(IS_MYSQL, "applies only to PostgreSQL");
    Attempt attempt = db.journal().idleTimeout(IDLE).beginHeader(header);
    assertThrows(JournalException.class,
        () -> attempt.transaction("save", int.class, it -> save(it) + swallowAnError()));
    assertEquals(List.of(1, 0), List.of(runs.get(), rows()));
  }

  @Test
  void aStepHasNoResultUntilItsHooksHaveRun() throws Exception {
    db = new Database.Spring(2);
    Journal journal = db.journal().idleTimeout(IDLE);
    for (boolean hasCalls : new boolean[] {false, true}) {
      String request = header.replace(id, id + hasCalls) + "; report";
      Attempt attempt = journal.beginHeader(request);
      List<Optional<String>> meanwhile = new ArrayList<>();
      (hasCalls ? attempt.withCalls() : attempt).transaction("save", int.class, it -> {
        afterCommit(
            () -> meanwhile.add(journal.inspect(request).orElseThrow().steps().get(0).result()));
        return save(it);
      });
      assertEquals(List.of(Optional.empty()), meanwhile);
      assertEquals(1, reportOf(attempt.finish(500).orElseThrow()).get("finished").asInt());
      assertEquals(rows(), journal.beginHeader(request).transaction("save", int.class, this::save));
    }
    assertEquals(2, rows());
  }

  @Test
  void aStepWhoseHookWasCutShortBlocks() throws Exception {
    Journal journal = db.journal().idleTimeout(IDLE);
    Attempt first = journal.beginHeader(header + "; report").finalOn(ArithmeticException.class);
    assertThrows(ArithmeticException.class, () -> first.transaction("save", int.class, it -> {
      afterCommit(() -> {
        throw new ArithmeticException();
      });
      return save(it);
    }));
    assertEquals("open", reportOf(first.finish(500).orElseThrow()).at("/steps/0/state").asText());

    Attempt resent = journal.beginHeader(header);
    assertFails("blocked", () -> resent.transaction("save", int.class, this::save));
    assertEquals(List.of(BLOCKED, 1), List.of(resent.finish(201), rows()));
  }

  @Test
  void anAdapterThatDoesNotCommitTheStepFailsIt() {
    Attempt silent = db.journal().transactions(step -> db.transactionTemplate.execute(status -> {
      step.accept(DataSourceUtils.getConnection(db.dataSource));
      status.setRollbackOnly();
      return null;
    })).beginHeader(header);
    assertFails("not committed", () -> silent.transaction("save", int.class, this::save));
    assertEquals(Optional.of("incomplete"), silent.finish(201));
    Attempt outside = db.journal().transactions(step -> {
      try (Connection connection = db.dataSource.getConnection()) {
        step.accept(connection);
      }
    }).beginHeader(header);
    assertFails("no transaction", () -> outside.transaction("save", int.class, this::save));
    assertEquals(0, rows());
  }

  @Test
  void aStarvedPoolFailsWithTheRemedyButKeepsAKnownOutcome() throws Exception {
    assumeFalse(IS_MYSQL, "the pool is the same for every database");
    Journal journal = db.journal();
    Attempt attempt = journal.beginHeader(header);
    List<Future<?>> others = new ArrayList<>();
    attempt.callOnce("mail", boolean.class, () -> {
      Connection held = db.dataSource.getConnection();
      return others.add(JournalApplication.fork(() -> {
        try (held) {
          Thread.sleep(500);
          assertFails("is starved", () -> journal.beginHeader(header));
          return Thread.interrupted();
        }
      }));
    });
    assertEquals(false, others.get(0).get());
    assertEquals(Optional.of("complete"), attempt.finish(201));
  }

  @Test
  void aBusyPoolIsWaitedFor() throws Exception {
    assumeFalse(IS_MYSQL, "the pool is the same for every database");
    Journal journal = db.journal();
    List<Future<Attempt>> others = new ArrayList<>();
    journal.beginHeader(header).transaction("save", int.class, it -> {
      others.add(JournalApplication.fork(() -> journal.beginHeader(header)));
      Thread.sleep(3500); // A starved pool would have failed by then.
      return save(it);
    });
    assertEquals(1, others.get(0).get().transaction("save", int.class, this::save));
  }

  @Test
  void anEarlyResponseWaitsForARunningStep() {
    Attempt attempt = db.journal().beginHeader(header);
    CompletableFuture<Void> started = new CompletableFuture<>();
    JournalApplication.fork(() -> attempt.callOnce("mail", int.class, () -> {
      started.complete(null);
      Thread.sleep(300);
      return 1;
    }));
    started.join();
    assertEquals(Optional.of("incomplete"), attempt.finish(500));
    assertEquals(1, db.journal().beginHeader(header).callOnce("mail", int.class, () -> 2));
  }

  @Test
  void aWorkerEndsWithItsRejection() {
    var payouts = OncegateClient.inMemory().operation("payouts", int.class);
    assertThrows(FinalException.class, () -> payouts.finalOn(IllegalStateException.class)
        .run(id, 1, grant -> db.journal().begin(grant).transaction("debit", int.class, it -> {
          throw new IllegalStateException("insufficient funds");
        })));
  }

  @Test
  void anOperatorsResultMustHaveTheStepsType() throws Exception {
    Attempt first = db.journal().beginHeader(header + "; report");
    assertThrows(NumberFormatException.class,
        () -> first.callOnce("mail", int.class, () -> Integer.parseInt("")));
    String request = header + decide("happened", reportOf(first.finish(500).orElseThrow()));
    Attempt withObject = db.journal().beginHeader(request + "; result=\"e30\"");
    assertFails("unusable", () -> withObject.callOnce("mail", int.class, () -> 0));
    Attempt withSeven = db.journal().beginHeader(request + "; result=\"Nw\"");
    assertEquals(7, withSeven.callOnce("mail", int.class, () -> 0));
  }

  @Test
  void theExceptionOfAnAttemptThatCannotBeginHasItsReport() throws Exception {
    var error = assertThrows(JournalException.Blocked.class,
        () -> db.journal().beginHeader(header + "; report; finished=1"));
    assertEquals("behind", reportOf(error.marker()).get("reason").asText());
  }

  @Test
  void aStatementAfterTheStepDoesNotRun() throws Exception {
    List<Executable> late = new ArrayList<>();
    // A pool would close the statement by itself.
    try (Connection kept = db.dataSource.getConnection()) {
      Journal journal = new Journal(new SingleConnectionDataSource(kept, true));
      journal.beginHeader(header).transaction("save", boolean.class, connection -> {
        var prepared = connection.prepareStatement("INSERT INTO payments VALUES (?, '')");
        prepared.setString(1, id);
        late.add(prepared::execute);
        return late.add(() -> new Database().insert(connection, id, "late"));
      });
      late.forEach(statement -> assertThrows(Exception.class, statement));
    }
    assertEquals(0, rows());
  }

  @Test
  void callsInsideATransactionNeedASecondPool() {
    Attempt attempt = db.journal().beginHeader(header).withCalls();
    assertFails("applicationPool", () -> attempt.transaction("save", int.class, this::save));
    assertEquals(0, runs.get());
  }

  @Test
  void aHandWrittenAdapterRefusesASeparateTransaction() {
    db = new Database.Spring(2);
    var separate = new TransactionTemplate(db.transactionTemplate.getTransactionManager());
    separate.setPropagationBehavior(TransactionTemplate.PROPAGATION_REQUIRES_NEW);
    Attempt attempt = db.journal().idleTimeout(IDLE).beginHeader(header);
    assertFails("REQUIRES_NEW",
        () -> attempt.transaction("save", int.class, it -> separate.execute(status -> save(null))));
    assertEquals(0, rows());
  }

  @Test
  void anUndeclaredIsolationLevelGetsAWarning() throws Exception {
    Attempt attempt = db.journal().idleTimeout(IDLE).beginHeader(header + "; verify");
    attempt.transaction("save", int.class, this::saveSerializably);
    JsonNode report = reportOf(attempt.finish(201).orElseThrow());
    assertEquals("isolation", report.at("/warnings/0").asText());
    assertEquals(1, rows());
  }

  @Test
  void aStepWithCallsRefusesAnUndeclaredIsolationLevel() {
    Journal journal = new Journal(Database.pool(1), db.dataSource);
    Attempt undeclared = journal.beginHeader(header).withCalls();
    assertFails("Attempt.isolation",
        () -> undeclared.transaction("save", int.class, this::saveSerializably));
    assertEquals(0, runs.get());

    journal.beginHeader(header).withCalls().isolation(Connection.TRANSACTION_SERIALIZABLE)
        .transaction("save", int.class, this::saveSerializably);
    assertEquals(1, rows());
  }

  @Test
  void theReadmesAdapterRefusesAStricterTemplate() {
    db = new Database.Spring(1);
    Journal journal = db.journal().idleTimeout(IDLE);
    assertThrows(IllegalTransactionStateException.class,
        () -> journal.beginHeader(header).transaction("save", int.class, this::saveSerializably));
    assertEquals(0, runs.get());

    journal.beginHeader(header).isolation(Connection.TRANSACTION_SERIALIZABLE)
        .transaction("save", int.class, this::saveSerializably);
    assertEquals(1, rows());
  }

  @Test
  void aWeakerLevelNeedsAManagerThatValidates() throws Exception {
    db = new Database.Spring(1);
    Journal adapted = db.journal();
    db.manager.setValidateExistingTransaction(false);
    for (Journal journal : List.of(adapted, new Journal(Database.pool(1), db.dataSource))) {
      Attempt strict =
          journal.beginHeader(header).withCalls().isolation(Connection.TRANSACTION_READ_COMMITTED);
      assertFails("setValidateExistingTransaction",
          () -> strict.transaction("save", int.class, this::saveSerializably));
    }
    assertEquals(0, runs.get());

    // A released adapter keeps running, even if it never joins and its pool has one connection.
    db.transactionTemplate.setPropagationBehavior(TransactionTemplate.PROPAGATION_REQUIRES_NEW);
    Journal separate = db.journal().idleTimeout(IDLE);
    db.manager.setValidateExistingTransaction(false);
    Attempt released = separate.beginHeader(header + "; verify");
    released.transaction("save", int.class, this::save);
    JsonNode report = reportOf(released.finish(201).orElseThrow());
    assertEquals(List.of("isolation", 1), List.of(report.at("/warnings/0").asText(), rows()));
  }

  @Test
  void aStepThatNoTransactionMayJoinKeepsItsTemplatesAndCalls() {
    db = new Database.Template(2);
    db.transactionTemplate.setPropagationBehavior(TransactionTemplate.PROPAGATION_REQUIRES_NEW);
    Attempt attempt = new Journal(Database.pool(1), db.dataSource).beginHeader(header);
    Attempt declared = attempt.withCalls().isolation(Connection.TRANSACTION_READ_COMMITTED);
    assertThrows(ArithmeticException.class, () -> declared.transaction("save", int.class, own -> {
      save(own);
      attempt.payload(1).callOnce("audit", int.class,
          () -> db.transactionTemplate.execute(status -> save(null)));
      save(own);
      throw new ArithmeticException();
    }));
    assertEquals(List.of(3, 1), List.of(runs.get(), rows()));
  }

  @Test
  void aNestedTransactionNeedsASerializableStep() {
    db = new Database.Spring(1);
    Journal journal = db.journal();
    var nested = new TransactionTemplate(db.manager);
    nested.setPropagationBehavior(TransactionTemplate.PROPAGATION_NESTED);
    nested.setIsolationLevel(Connection.TRANSACTION_SERIALIZABLE);
    assertFails("NESTED", () -> journal.beginHeader(header).withCalls()
        .transaction("save", int.class, connection -> nested.execute(status -> save(null))));
    assertEquals(0, runs.get());

    journal.beginHeader(header).withCalls().isolation(Connection.TRANSACTION_SERIALIZABLE)
        .transaction("save", int.class, connection -> nested.execute(status -> save(null)));
    assertEquals(1, rows());
  }

  @Test
  void aCallThatWritesBlocksOnlyAfterARollback() throws Exception {
    Journal journal = new Journal(Database.pool(1), db.dataSource);
    Attempt crashed = journal.beginHeader(header + "; verify; interrupt=inside; at=\"save\"");
    assertFails("interrupted", () -> writeInCall(crashed, false));
    Attempt resent = journal.beginHeader(header);
    assertFails("was rolled back", () -> writeInCall(resent, false));
    String digest = "66cbc65f4fad75190163b4c769082992e9b29c552b23417c0755733337ec04ed";
    String marker = "blocked; step=\"%s~%s/writes\"".formatted("c".repeat(56), digest);
    assertEquals(Optional.of(marker), resent.finish(500));

    for (int round = 0; round < 2; round++) {
      Attempt paid = journal.beginHeader(header.replace(id, id + "-paid"));
      writeInCall(paid, false);
      assertEquals(Optional.of("complete"), paid.finish(201));

      Attempt declined = journal.beginHeader(header.replace(id, id + "-declined"));
      assertThrows(FinalException.class, () -> writeInCall(declined, true));
      assertEquals(Optional.of("complete"), declined.finish(409));
    }
    assertEquals(List.of(3, 1), List.of(runs.get(), rows()));
  }

  @Test
  void theDatabaseShowsAWriteThatWasPreparedBeforeTheCall() throws Exception {
    Journal journal = new Journal(Database.pool(1), db.dataSource);
    for (String problem : List.of("interrupted", "the call charge was rolled back")) {
      Attempt attempt = journal.beginHeader(header + "; verify; interrupt=inside; at=\"save\"");
      Attempt declared = attempt.withCalls().isolation(Connection.TRANSACTION_READ_COMMITTED);
      Executable checkout = () -> declared.transaction("save", int.class, connection -> {
        var insert = connection.prepareStatement(Database.INSERT);
        insert.setString(1, id);
        insert.setString(2, "call");
        attempt.payload(1).call("quote", int.class, key -> rows());
        return attempt.payload(1).call("charge", int.class, key -> insert.executeUpdate());
      });
      String message = assertThrows(JournalException.class, checkout).getMessage();
      assertTrue(message.contains(problem), message);
    }
  }

  @Test
  void aStreamedResultDoesNotHideACallsWrite() throws Exception {
    Journal journal = new Journal(Database.pool(1), db.dataSource);
    for (String problem : List.of("interrupted", "the call charge was rolled back")) {
      Attempt attempt = journal.beginHeader(header + "; verify; interrupt=inside; at=\"save\"");
      Attempt declared = attempt.withCalls().isolation(Connection.TRANSACTION_READ_COMMITTED);
      Executable checkout = () -> declared.transaction("save", int.class, connection -> {
        // While Connector/J streams, it refuses the query for the counters.
        boolean isConnectorJ = connection.getMetaData().getDriverName().startsWith("MySQL");
        var statement = connection.createStatement();
        statement.setFetchSize(isConnectorJ ? Integer.MIN_VALUE : 1);
        var stream = statement.executeQuery("SELECT 1");
        return attempt.payload(1).call("charge", int.class, key -> {
          stream.close();
          return statement.executeUpdate("INSERT INTO payments VALUES ('streamed', '')");
        });
      });
      String message = assertThrows(JournalException.class, checkout).getMessage();
      assertTrue(message.contains(problem), message);
    }
  }

  @Test
  void aTimeoutByNameIsReported() throws Exception {
    @SuppressWarnings("serial")
    class SeatTimedOut extends IllegalStateException {}

    assertEquals("timeout_name", reasonAfter(new SeatTimedOut(), IllegalStateException.class));
    assertEquals("", reasonAfter(new SeatTimedOut(), SQLException.class));
    assertEquals("", reasonAfter(new SocketTimeoutException(), Exception.class));
  }

  private String reasonAfter(Exception error, Class<? extends Exception> rule) throws Exception {
    Journal journal = new Database().journal();
    Attempt attempt = journal.beginHeader(header + "; report").finalOn(rule);
    assertThrows(error.getClass(), () -> attempt.call("hold", int.class, key -> {
      throw error;
    }));
    return reportOf(attempt.finish(500).orElseThrow()).path("reason").asText();
  }

  private void writeInCall(Attempt attempt, boolean declines) {
    Attempt declared = attempt.withCalls().isolation(Connection.TRANSACTION_READ_COMMITTED);
    declared.transaction("save", int.class,
        connection -> attempt.payload(1).call("c".repeat(121), int.class, key -> {
          var jdbc = new JdbcTemplate(new SingleConnectionDataSource(connection, true));
          jdbc.update(Database.INSERT, id, "call " + runs.incrementAndGet());
          if (declines) {
            throw new FinalException("Declined", "declined", null);
          }
          return 0;
        }));
  }

  private int saveSerializably(Connection connection) {
    var serializable = new TransactionTemplate(db.manager);
    serializable.setIsolationLevel(Connection.TRANSACTION_SERIALIZABLE);
    return serializable.execute(status -> save(connection));
  }

  private static JsonNode reportOf(String marker) throws Exception {
    String encoded = marker.split("; report=")[1].replace("\"", "");
    return new ObjectMapper().readTree(Base64.getUrlDecoder().decode(encoded));
  }

  private static String decide(String action, JsonNode report) {
    return "; decision=%s; step=%s; start=%s; remembered=1"
        .formatted(action, report.at("/steps/0/name"), report.at("/steps/0/start"));
  }

  private int save(Connection connection) {
    db.insert(connection, id, "step");
    return runs.incrementAndGet();
  }

  private static void afterCommit(Runnable hook) {
    TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
      @Override
      public void afterCommit() {
        hook.run();
      }
    });
  }

  private int swallowAnError() {
    assertThrows(DataAccessException.class, () -> db.jdbc.execute("SELECT missing"));
    return 0;
  }

  private int rows() {
    return db.jdbc.queryForObject("SELECT count(*) FROM payments WHERE id = ?", Integer.class, id);
  }

  private static void assertFails(String advice, Runnable action) {
    String message = assertThrows(JournalException.class, action::run).getMessage();
    assertTrue(message.contains(advice), message);
  }
}
