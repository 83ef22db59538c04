import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import oncegate.Journal;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.support.TransactionTemplate;

/** The application's database, through plain JDBC. Spring is then not on the class path. */
class Database {
  static final URI URL = URI.create(System.getenv("DATABASE_URL"));
  static final String INSERT = "INSERT INTO payments (id, run) VALUES (?, ?)";

  /** Like many pools, it hands connections out with auto-commit off. */
  Journal journal() {
    return new Journal(manualPool(), manualPool());
  }

  /** It also has MariaDB's driver, where the other pools have MySQL's. */
  private static DataSource manualPool() {
    HikariDataSource source = pool(20);
    source.setJdbcUrl(source.getJdbcUrl().replace("jdbc:mysql", "jdbc:mariadb"));
    source.setAutoCommit(false);
    return source;
  }

  void insert(Connection connection, String id, String run) throws SQLException {
    try (var insert = connection.prepareStatement(INSERT)) {
      insert.setString(1, id);
      insert.setString(2, run);
      insert.execute();
    }
  }

  static HikariDataSource pool(int size) {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl("jdbc:" + URL.toString().replace(URL.getUserInfo() + "@", ""));
    pool.setUsername(URL.getUserInfo());
    pool.setMaximumPoolSize(size);
    pool.setMinimumIdle(0);
    return pool;
  }

  /** A JdbcTemplate that shares the journal's source, without an adapter. */
  static class Template extends Database {
    final DataSource dataSource;
    final JdbcTemplate jdbc;
    final DataSourceTransactionManager manager;
    final TransactionTemplate transactionTemplate;

    Template(int poolSize) {
      dataSource = pool(poolSize);
      jdbc = new JdbcTemplate(dataSource);
      manager = new DataSourceTransactionManager(dataSource);
      transactionTemplate = new TransactionTemplate(manager);
    }

    @Override
    Journal journal() {
      return new Journal(dataSource);
    }

    @Override
    void insert(Connection unused, String id, String run) {
      jdbc.update(INSERT, id, run);
    }
  }

  /** The set-up for Spring without the starter. */
  static final class Spring extends Template {
    Spring(int poolSize) {
      super(poolSize);
    }

    @Override
    Journal journal() {
      DataSource journalPool = pool(10);
      manager.setValidateExistingTransaction(true);
      transactionTemplate.setIsolationLevel(Connection.TRANSACTION_READ_COMMITTED);
      return new Journal(journalPool).transactions(step -> transactionTemplate.execute(status -> {
        step.accept(DataSourceUtils.getConnection(dataSource));
        return null;
      }));
    }
  }
}
