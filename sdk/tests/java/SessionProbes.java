import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import java.sql.Connection;
import java.sql.SQLException;
import oncegate.Attempt;
import oncegate.Journal;
import oncegate.JournalException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The {@link HostProbes} for drivers and ORMs. */
final class SessionProbes {
  private static final String INSERT = "INSERT INTO payments (id) VALUES ('probe')";
  private static final String SELECT = "SELECT DISTINCT id FROM payments";

  private interface Sender {
    void send(Connection connection) throws SQLException;
  }

  private static final class Rollback extends RuntimeException {
    private static final long serialVersionUID = 1;
  }

  @Entity(name = "payments")
  static class Payment {
    @Id String id = "entity";
  }

  static String owns(HostProbes.Trial trial) {
    return trial.is("transaction") ? WithSpring.chargeInTransaction(trial) : charge(trial);
  }

  private static String charge(HostProbes.Trial trial) {
    // Only a strict step, such as one of this view, refuses what others warn of.
    Attempt attempt = trial.begin().withCalls();
    try {
      attempt.call("charge", String.class, key -> key);
    } catch (JournalException refusal) {
      return "refused";
    }
    boolean isEmpty = trial.journal().inspect(trial.header()).orElseThrow().steps().isEmpty();
    return isEmpty ? "unrecorded" : "recorded";
  }

  static String wrote(HostProbes.Trial trial) throws SQLException {
    String statement = trial.is("read") ? SELECT : INSERT;
    return switch (trial.row().library()) {
      case "hibernate" -> WithSpring.replayHibernate(trial);
      case "spring", "spring-mysql" -> WithSpring.replayTemplate(trial, statement);
      default -> replay(trial, trial.journal(), connection -> execute(connection, statement));
    };
  }

  /** A call sends a statement, its transaction rolls back, and the step runs again. */
  private static String replay(HostProbes.Trial trial, Journal journal, Sender sender)
      throws SQLException {
    checkOut(trial, journal.beginHeader(trial.header()), sender);
    try {
      checkOut(trial, journal.beginHeader(trial.header()), sender);
      return "replayed";
    } catch (JournalException.Blocked blocked) {
      return blocked.marker().contains("charge/writes") ? "blocked" : blocked.marker();
    }
  }

  private static void checkOut(HostProbes.Trial trial, Attempt attempt, Sender sender)
      throws SQLException {
    try {
      attempt.withCalls().transaction("checkout", int.class, connection -> {
        execute(connection, INSERT); // This write is the transaction's own.
        if (trial.is("uncounted")) {
          execute(connection, "SET LOCAL track_counts = off");
        }
        attempt.payload(1).call("charge", String.class, key -> {
          Runnable askCounters = trial.spy().watchCounters(connection);
          sender.send(connection);
          askCounters.run();
          return key;
        });
        throw new Rollback();
      });
    } catch (Rollback planned) {
      attempt.finish(500);
    }
  }

  private static void execute(Connection connection, String text) throws SQLException {
    try (var statement = connection.createStatement()) {
      statement.execute(text);
    }
  }

  /** The probes for plain JDBC never load this class. */
  private static final class WithSpring {
    static String chargeInTransaction(HostProbes.Trial trial) {
      var manager = new DataSourceTransactionManager(trial.pool());
      return new TransactionTemplate(manager).execute(status -> charge(trial));
    }

    static String replayTemplate(HostProbes.Trial trial, String statement) throws SQLException {
      Journal journal = journal(trial, new DataSourceTransactionManager(trial.pool()));
      return replay(trial, journal, unused -> new JdbcTemplate(trial.pool()).execute(statement));
    }

    /** The new entity is not flushed, so the database's counters cannot show it. */
    static String replayHibernate(HostProbes.Trial trial) throws SQLException {
      var builder = new LocalContainerEntityManagerFactoryBean();
      builder.setDataSource(trial.pool());
      builder.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
      builder.setManagedTypes(PersistenceManagedTypes.of(Payment.class.getName()));
      builder.afterPropertiesSet();

      try (EntityManagerFactory factory = builder.getObject()) {
        EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(factory);
        Sender sender = trial.is("read")
            ? unused -> entities.find(Payment.class, "probe")
            : unused -> entities.persist(new Payment());
        return replay(trial, journal(trial, new JpaTransactionManager(factory)), sender);
      }
    }

    private static Journal journal(HostProbes.Trial trial, PlatformTransactionManager manager) {
      TransactionTemplate template = new TransactionTemplate(manager);
      template.setIsolationLevel(Connection.TRANSACTION_SERIALIZABLE);
      return trial.journal().transactions(step -> template.executeWithoutResult(
          status -> step.accept(DataSourceUtils.getConnection(trial.pool()))));
    }
  }
}
