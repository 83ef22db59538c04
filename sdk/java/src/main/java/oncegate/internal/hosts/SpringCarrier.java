package oncegate.internal.hosts;

import java.util.Optional;
import javax.sql.DataSource;
import oncegate.internal.core.Adapter;
import oncegate.internal.core.Carrier;
import oncegate.internal.core.Failures;
import oncegate.internal.core.Step;
import oncegate.internal.core.Store;

/** Runs a transaction step in one of Spring's transactions, if the application has them. */
final class SpringCarrier implements Carrier {
  static final String REMEDY = "remove @Transactional from the handler, write only in"
      + " transaction steps, and set Journal.transactions";

  private final Step step;
  private final Store journal;

  SpringCarrier(Step step) {
    this.step = step;
    journal = step.journal;
  }

  @Override
  public Optional<Adapter> adapter() throws Exception {
    if (journal.adapter() instanceof ProbedAdapter adapter) {
      adapter.probeOnce();
    }
    if (journal.adapter() != null) {
      return Optional.of(journal.adapter());
    }
    if (Spring.HAS_ONLY_JDBC) { // The JdbcTemplates of the journal's source join the step.
      return Optional.of(work -> Spring.transact(journal.transactionPool().source(), work));
    }
    if (Spring.HAS_ORM) {
      step.warn("foreign-session", "repositories and JdbcTemplate write outside the step's"
          + " transaction, so a crash can repeat their writes; set Journal.transactions");
    }
    return Optional.empty();
  }

  @Override
  public Watch watch() {
    return Spring.isUndecided() ? new SpringWatch(step) : null;
  }

  @Override
  public boolean mayWriteElsewhere() {
    return Spring.IS_PRESENT;
  }

  @Override
  public void checkMayHaveCalls() {
    if (journal.adapter() == null && Spring.HAS_ORM) {
      throw Failures.of("step " + step.name + ": Spring's writes would not commit with the"
          + " step; use the Spring Boot starter, or " + REMEDY);
    }
  }

  @Override
  public boolean uses(DataSource source) {
    return Spring.sourcesInUse().contains(source);
  }
}
