package oncegate.spring;

import javax.sql.DataSource;
import oncegate.Journal;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Import;
import org.springframework.context.annotation.Role;
import org.springframework.transaction.PlatformTransactionManager;

/** Gives an application a {@link Journal} in its primary database, and {@link JournalStep}. */
@AutoConfiguration
@EnableConfigurationProperties(JournalProperties.class)
@Import(WebConfiguration.class)
public final class OncegateAutoConfiguration {
  OncegateAutoConfiguration() {}

  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static StepAdvisor oncegateStepAdvisor(ConfigurableListableBeanFactory beans) {
    return new StepAdvisor(beans);
  }

  @Bean
  static ManagerSupervisor oncegateManagerSupervisor(ConfigurableListableBeanFactory beans) {
    return new ManagerSupervisor(beans);
  }

  @Bean
  SpringTransactions oncegateTransactions(PlatformTransactionManager manager, DataSource source) {
    return new SpringTransactions(manager, source);
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnMissingBean(Journal.class)
  static final class DefaultJournal {
    @Bean
    JournalPool oncegateJournalPool(DataSource source) {
      return JournalPool.like(source);
    }

    @Bean
    Journal oncegateJournal(
        JournalPool pool, SpringTransactions transactions, JournalProperties properties) {
      return new Journal(pool.source())
          .transactions(transactions)
          .idleTimeout(properties.idleTimeout());
    }

    /** This runs after Flyway and Liquibase, and does nothing if they have created the tables. */
    @Bean
    SmartInitializingSingleton oncegateTables(Journal journal) {
      return journal::createTables;
    }
  }
}
