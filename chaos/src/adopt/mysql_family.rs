//! A standalone MySQL or MariaDB server to adopt or migrate.

use anyhow::{Context, Result};
use regent_core::EngineKind;

use super::old_server::{OldServer, write_server_file};

/// Named queries whose results describe the server's contents.
pub(super) const CONTENT_QUERIES: &[(&str, &str)] = &[
    ("tables", "CHECKSUM TABLE shop.orders, shop.customers"),
    // Compares the current rows only. On MariaDB the table is system-versioned, so it also stores historical rows.
    ("prices", "SELECT id, price FROM shop.prices ORDER BY id"),
    (
        "accounts",
        "SELECT CONCAT(user, '@', host), plugin, HEX(authentication_string) FROM mysql.user WHERE user NOT LIKE 'regent%' ORDER BY 1",
    ),
    (
        "rights",
        "SELECT GRANTEE, PRIVILEGE_TYPE, IS_GRANTABLE FROM information_schema.USER_PRIVILEGES WHERE GRANTEE NOT LIKE '_regent%' ORDER BY 1, 2",
    ),
    (
        "privileges on databases",
        // Ignore SHOW CREATE ROUTINE, which MariaDB 11.3 adds to accounts that had all privileges.
        "SELECT GRANTEE, TABLE_SCHEMA, PRIVILEGE_TYPE FROM information_schema.SCHEMA_PRIVILEGES \
         WHERE GRANTEE NOT LIKE '_regent%' AND PRIVILEGE_TYPE <> 'SHOW CREATE ROUTINE' ORDER BY 1, 2, 3",
    ),
    (
        "routines",
        "SELECT ROUTINE_NAME, ROUTINE_TYPE, SHA2(ROUTINE_DEFINITION, 256), DEFINER, SQL_MODE FROM information_schema.ROUTINES \
         WHERE ROUTINE_SCHEMA = 'shop' ORDER BY 1",
    ),
    (
        "triggers",
        "SELECT TRIGGER_NAME, EVENT_MANIPULATION, SHA2(ACTION_STATEMENT, 256), DEFINER FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 'shop'",
    ),
    (
        "events",
        "SELECT EVENT_NAME, SHA2(EVENT_DEFINITION, 256), INTERVAL_VALUE, DEFINER FROM information_schema.EVENTS WHERE EVENT_SCHEMA = 'shop'",
    ),
    (
        "privileges on tables",
        "SELECT GRANTEE, TABLE_NAME, PRIVILEGE_TYPE FROM information_schema.TABLE_PRIVILEGES WHERE TABLE_SCHEMA = 'shop' ORDER BY 1, 2, 3",
    ),
    (
        "columns",
        "SELECT TABLE_NAME, COLUMN_NAME, COLUMN_TYPE, IS_NULLABLE, COLLATION_NAME, EXTRA FROM information_schema.COLUMNS \
         WHERE TABLE_SCHEMA = 'shop' AND TABLE_NAME IN ('orders', 'customers', 'prices') ORDER BY 1, ORDINAL_POSITION",
    ),
    (
        "indexes",
        "SELECT TABLE_NAME, INDEX_NAME, COLUMN_NAME FROM information_schema.STATISTICS \
         WHERE TABLE_SCHEMA = 'shop' AND TABLE_NAME IN ('orders', 'customers', 'prices') ORDER BY 1, 2, SEQ_IN_INDEX",
    ),
    ("views", "SELECT TABLE_NAME, SHA2(VIEW_DEFINITION, 256) FROM information_schema.VIEWS WHERE TABLE_SCHEMA = 'shop'"),
];

/// Parameters that the server's operators have customized.
pub(super) const TUNED_PARAMETERS: &[&str] = &[
    "sql_mode",
    "max_connections",
    "innodb_buffer_pool_size",
    "long_query_time",
    "wait_timeout",
    "sort_buffer_size",
    "time_zone",
    "lower_case_table_names",
    "character_set_server",
    "collation_server",
    "innodb_page_size",
    "event_scheduler",
];

/// Variables that change across restarts of the same server.
pub(super) const VOLATILE_VARIABLES: &[&str] = &[
    "gtid_binlog_pos",
    "gtid_binlog_state",
    "gtid_current_pos",
    "gtid_executed",
    "gtid_purged",
    "pseudo_thread_id",
    "innodb_buffer_pool_load_abort",
    "timestamp",
];

const MAIN_CONF: &str = "\
[mysqld]
datadir = DATA
socket = ETC/server.sock
pid-file = ETC/server.pid
port = PORT
bind-address = 127.0.0.1
log-bin = old-bin
server-id = 42
!includedir ETC/conf.d/
";

const TUNED_CONF: &str = "\
[mysqld]
sql-mode = STRICT_TRANS_TABLES,ANSI_QUOTES
max_connections = 77
innodb_buffer_pool_size = 96M
default-time-zone = +02:00
lower_case_table_names = 1
character-set-server = latin1
innodb_page_size = 8K
event_scheduler = ON
long_query_time = 4
wait_timeout = 7777
sort_buffer_size = 1M
";

pub(super) fn create(old: &OldServer<'_>) -> Result<()> {
    let (etc, port) = (old.config_dir.display().to_string(), old.port().to_string());
    let extra = if old.cluster.engine() == EngineKind::Mysql { "mysqlx = OFF\n" } else { "" };
    let file = MAIN_CONF.replace("DATA", old.data_dir()).replace("ETC", &etc).replace("PORT", &port);
    write_server_file(&old.config_dir.join("my.cnf"), file)?;
    write_server_file(&old.config_dir.join("conf.d/tuned.cnf"), format!("{TUNED_CONF}{extra}"))?;
    let defaults = format!("--defaults-file={etc}/my.cnf");
    if old.cluster.engine() == EngineKind::Mysql {
        return old.run_tool("mysqld", &[defaults, "--initialize-insecure".to_owned()]);
    }
    let args = [&defaults, "--auth-root-authentication-method=socket", "--auth-root-socket-user=root", "--skip-test-db"];
    old.run_tool("mariadb-install-db", &args.map(str::to_owned))
}

pub(super) fn server_command(old: &OldServer<'_>, engine: EngineKind) -> (&'static str, Vec<String>) {
    let binary = if engine == EngineKind::Mysql { "mysqld" } else { "mariadbd" };
    (binary, vec![format!("--defaults-file={}/my.cnf", old.config_dir.display())])
}

pub(super) async fn populate(old: &OldServer<'_>, engine: EngineKind, rows: u32) -> Result<()> {
    let (db, app) = (old.admin(), old.cluster.app_account());
    let set_parameter = match engine {
        EngineKind::Mysql => "SET PERSIST long_query_time = 2.5",
        _ => "SET GLOBAL long_query_time = 4",
    };
    let versioned = if engine == EngineKind::Mariadb { " WITH SYSTEM VERSIONING" } else { "" };
    let statements = [
        "CREATE DATABASE shop".to_owned(),
        "CREATE TABLE shop.customers (id INT PRIMARY KEY, name VARCHAR(40)) ENGINE=InnoDB".to_owned(),
        "CREATE TABLE shop.orders (id BIGINT AUTO_INCREMENT PRIMARY KEY, customer INT, amount DECIMAL(10,2), note VARCHAR(80)) ENGINE=InnoDB"
            .to_owned(),
        "INSERT INTO shop.customers VALUES (1, 'Zoé'), (2, 'O''Neil')".to_owned(),
        "INSERT INTO shop.orders (customer, amount, note) VALUES (1, 1.5, REPEAT('a', 60)), (2, 2.5, REPEAT('b', 60))".to_owned(),
        format!("CREATE TABLE shop.prices (id INT PRIMARY KEY, price INT) ENGINE=InnoDB{versioned}"),
        "INSERT INTO shop.prices VALUES (1, 10), (2, 20), (3, 30)".to_owned(),
        "UPDATE shop.prices SET price = 11 WHERE id = 1".to_owned(),
        "DELETE FROM shop.prices WHERE id = 3".to_owned(),
        "CREATE FUNCTION shop.gross(net DECIMAL(10,2)) RETURNS DECIMAL(10,2) DETERMINISTIC RETURN net * 1.2".to_owned(),
        "CREATE PROCEDURE shop.tidy() BEGIN DELETE FROM shop.orders WHERE amount = 0; SELECT 1; END".to_owned(),
        "CREATE TRIGGER shop.checked BEFORE INSERT ON shop.orders FOR EACH ROW SET NEW.amount = ABS(NEW.amount)".to_owned(),
        "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO CALL shop.tidy()".to_owned(),
        "CREATE VIEW shop.totals AS SELECT customer, SUM(amount) AS total FROM shop.orders GROUP BY customer".to_owned(),
        "CREATE USER sales@'%' IDENTIFIED BY 'Secret-1'".to_owned(),
        "GRANT SELECT, INSERT, EXECUTE ON shop.* TO sales@'%'".to_owned(),
        "CREATE USER report@localhost IDENTIFIED BY 'Secret-2'".to_owned(),
        "GRANT SELECT ON shop.totals TO report@localhost".to_owned(),
        format!("CREATE DATABASE {}", app.database),
        format!("CREATE USER {}@'%' IDENTIFIED BY '{}'", app.user, app.password),
        format!("GRANT ALL ON {}.* TO {}@'%'", app.database, app.user),
        set_parameter.to_owned(),
        // After a session sets this variable, MySQL no longer reports that its global value came from the option file. Regent
        // must still preserve the global value.
        "SET SESSION sort_buffer_size = 65536".to_owned(),
    ];
    for statement in &statements {
        db.query(statement).await.with_context(|| statement.clone())?;
    }
    let mut count = 2;
    while count < rows {
        db.query("INSERT INTO shop.orders (customer, amount, note) SELECT customer, amount + 1, note FROM shop.orders").await?;
        count *= 2;
    }
    Ok(())
}
