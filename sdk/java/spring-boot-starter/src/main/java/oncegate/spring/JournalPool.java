package oncegate.spring;

import com.zaxxer.hikari.HikariDataSource;
import javax.sql.DataSource;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;

/** The journal's own pool. It is no DataSource, because such a bean would replace Boot's. */
record JournalPool(HikariDataSource source) implements AutoCloseable {
  static JournalPool like(DataSource application) {
    if (AopProxyUtils.getSingletonTarget(application) instanceof DataSource proxied) {
      return like(proxied);
    }
    if (application instanceof DelegatingDataSource wrapper) {
      return like(wrapper.getTargetDataSource());
    }
    if (!(application instanceof HikariDataSource original)) {
      throw new IllegalStateException("the journal can copy only a HikariCP pool, not "
          + application.getClass().getName() + "; define the bean new Journal(secondPool)"
          + ".transactions(adapter), with the starter's TransactionAdapter bean");
    }

    HikariDataSource copy = new HikariDataSource();
    original.copyStateTo(copy);
    copy.setPoolName("oncegate-journal");
    copy.setMinimumIdle(1);
    copy.setAutoCommit(true);
    copy.setTransactionIsolation(null);
    return new JournalPool(copy);
  }

  @Override
  public void close() {
    source.close();
  }
}
