import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.Objects;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import javax.sql.DataSource;

/** HikariCP with each engine's own JDBC driver. See ../README.md for the input and output. */
public final class Client {
  private Client() {}

  public static void main(String[] args) {
    String driver = env("DB_ENGINE").equals("postgres") ? "postgresql" : env("DB_ENGINE");
    HikariDataSource pool = createPool(driver);
    if (Boolean.parseBoolean(env("DB_TIMEOUTS"))) {
      setTimeouts(pool, driver);
    }
    if (Boolean.parseBoolean(System.getenv("DB_TLS"))) {
      requireTls(pool, driver);
    }
    AtomicLong ids = new AtomicLong(Long.parseLong(env("FIRST_ID")));
    for (int i = 0; i < Integer.parseInt(env("WORKERS")); i++) {
      int worker = i;
      new Thread(() -> work(pool, worker, ids)).start();
    }
  }

  private static HikariDataSource createPool(String driver) {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl("jdbc:%s://%s:%s/%s".formatted(driver, env("DB_HOST"), env("DB_PORT"), env("DB_NAME")));
    pool.setUsername(env("DB_USER"));
    pool.setPassword(env("DB_PASSWORD"));
    return pool;
  }

  private static void setTimeouts(HikariDataSource pool, String driver) {
    String timeouts = driver.equals("postgresql")
        ? "connectTimeout=2&socketTimeout=3"
        : "connectTimeout=2000&socketTimeout=3000";
    pool.setJdbcUrl(pool.getJdbcUrl() + "?" + timeouts);
    // Each dead idle connection delays a request by this long. The default is 5 seconds.
    pool.setValidationTimeout(250);
    // Without a test query, MySQL Connector/J rounds that timeout up to a second.
    pool.setConnectionTestQuery("SELECT 1");
  }

  private static void requireTls(HikariDataSource pool, String driver) {
    switch (driver) {
      case "postgresql" -> pool.addDataSourceProperty("sslmode", "require");
      case "mysql" -> pool.addDataSourceProperty("sslMode", "REQUIRED");
      default -> pool.addDataSourceProperty("sslMode", "trust");
    }
  }

  private static void work(DataSource pool, int worker, AtomicLong ids) {
    try {
      while (true) {
        long id = ids.getAndIncrement();
        if (Boolean.parseBoolean(System.getenv("PRINT_STARTS"))) {
          report(worker, id, "started");
        }
        report(worker, id, request(pool, id));
        Thread.sleep(ThreadLocalRandom.current().nextLong(100, 300));
      }
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
    }
  }

  private static String request(DataSource pool, long id) throws InterruptedException {
    String outcome = "failed";
    try (Connection connection = pool.getConnection();
        PreparedStatement insert = connection.prepareStatement("INSERT INTO regent_apps (id) VALUES (?)")) {
      connection.setAutoCommit(false);
      insert.setLong(1, id);
      insert.executeUpdate();
      Thread.sleep(20);
      connection.commit();
      // close() restores autocommit on the server, so it can still throw.
      outcome = "committed";
    } catch (SQLException error) {
      return outcome + " " + error.toString().lines().findFirst().orElseThrow();
    }
    return outcome;
  }

  private static void report(int worker, long id, String event) {
    System.out.println(worker + " " + id + " " + System.currentTimeMillis() + " " + event);
  }

  private static String env(String name) {
    return Objects.requireNonNull(System.getenv(name), name + " is not set");
  }
}
