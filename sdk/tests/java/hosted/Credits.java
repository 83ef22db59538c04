package hosted;

import jakarta.persistence.ElementCollection;
import jakarta.persistence.Entity;
import jakarta.persistence.GeneratedValue;
import jakarta.persistence.Id;
import jakarta.persistence.PersistenceException;
import java.util.ArrayList;
import java.util.List;
import oncegate.Item;
import oncegate.OncegateClient;
import oncegate.Operation;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.cfg.Configuration;

/** Delivers one credit three times, and prints each delivery's error and the number of credits. */
final class Credits {
  @Entity(name = "Account")
  static class Account {
    @Id long id;
    @ElementCollection List<String> notes = new ArrayList<>();
  }

  @Entity(name = "Credit")
  static class Credit {
    @Id @GeneratedValue Long id;
  }

  record Receipt(long account, List<String> notes) {}

  private Credits() {}

  public static void main(String[] arguments) {
    Configuration configuration = new Configuration()
        .addAnnotatedClass(Account.class)
        .addAnnotatedClass(Credit.class)
        .setProperty("hibernate.connection.url", arguments[0])
        .setProperty("hibernate.connection.username", "test")
        .setProperty("hibernate.hbm2ddl.auto", "update");
    Operation<Receipt> credits = OncegateClient.inMemory()
        .operation("credits", Receipt.class)
        .releaseOn(PersistenceException.class);

    try (SessionFactory database = configuration.buildSessionFactory()) {
      database.inTransaction(session -> session.persist(new Account()));
      for (int delivery = 0; delivery < 3; delivery++) {
        var results = credits.runBatch(List.of(new Item<>("k", 1)),
            (grant, payload) -> database.fromTransaction(Credits::credit));
        System.out.println("delivery: " + results.get(0).error().getClass().getSimpleName());
      }

      long count = database.fromSession(session ->
          session.createQuery("select count(*) from Credit", Long.class).getSingleResult());
      System.out.println("credits: " + count);
    }
  }

  /** The notes are lazy, so they cannot be read once the transaction has committed. */
  private static Receipt credit(Session session) {
    session.persist(new Credit());
    Account account = session.find(Account.class, 0L);
    return new Receipt(account.id, account.notes);
  }
}
