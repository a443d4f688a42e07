//! The preflight queries for MySQL and MariaDB, and their results.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use regent_core::EngineKind;

use super::SocketLogin;
use crate::error::{EngineError, Fault};
use crate::mysql_family::copy::{REJECT_VIEW_HINT, qualified_name};
use crate::mysql_family::dump::binlog_status_sql;
use crate::mysql_family::session::{Call, Row, Session, Target, literal};

/// Long, because some of the queries inspect every table.
const QUERY_TIMEOUT: Duration = Duration::from_secs(300);

/// The most names that are kept from one query. A message shows only a few of them anyway.
const MAX_NAMES: usize = 1000;

/// A server variable that was set explicitly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExplicitSetting {
    pub(super) name: String,
    pub(super) value: String,
    /// Changed while the server was running, and not persisted.
    pub(super) set_at_runtime: bool,
}

/// A plugin that was loaded from a shared library.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plugin {
    pub(super) name: String,
    pub(super) library: String,
    /// Registered in the data directory by `INSTALL PLUGIN`.
    pub(super) installed: bool,
}

/// An account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) host: String,
    pub(super) plugin: String,
}

/// The results of all preflight queries. The lists hold display names.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub(super) variables: BTreeMap<String, String>,
    pub(super) explicit_settings: Vec<ExplicitSetting>,
    /// Variables that a session can set for itself (MySQL).
    pub(super) session_vars: BTreeSet<String>,
    pub(super) plugins: Vec<Plugin>,
    pub(super) logins: Vec<Login>,
    pub(super) databases: Vec<String>,
    pub(super) table_count: u64,
    /// Table names, each with its storage engine.
    pub(super) non_innodb_tables: Vec<String>,
    /// Stored programs that ask for MEMORY, usually for a temporary table (MySQL).
    pub(super) memory_users: Vec<String>,
    /// Those that ask for MyISAM, and accept no substitute.
    pub(super) myisam_users: Vec<String>,
    pub(super) keyless_tables: Vec<String>,
    /// Period columns of tables that are versioned by transaction ID.
    pub(super) trx_versioned_columns: Vec<String>,
    /// Tablespaces outside the data directory.
    pub(super) external_files: Vec<String>,
    pub(super) encrypted_tablespaces: Vec<String>,
    pub(super) prepared_xa: u64,
    /// All configured replication sources, including stopped ones.
    pub(super) sources: Vec<String>,
    /// The sources whose receiver is running.
    pub(super) active_sources: Vec<String>,
    /// Executed and received GTIDs (MySQL).
    pub(super) gtids: Vec<String>,
    /// The clients that read the server's binlog.
    pub(super) replicas: Vec<String>,
    /// `binlog_do_db` and `binlog_ignore_db`. They come from the binlog status, because no variable shows them.
    pub(super) binlog_filters: Vec<String>,
    /// Accounts with a privilege that bypasses fencing.
    pub(super) bypass_accounts: Vec<String>,
}

const SYSTEM_SCHEMAS: &str = "('mysql','information_schema','performance_schema','sys')";

const MYSQL_EXPLICIT_SETTINGS: &str = "SELECT i.VARIABLE_NAME AS name, g.VARIABLE_VALUE AS value, i.VARIABLE_SOURCE AS source \
    FROM performance_schema.variables_info i JOIN performance_schema.global_variables g ON g.VARIABLE_NAME = i.VARIABLE_NAME \
    WHERE i.VARIABLE_SOURCE <> 'COMPILED'";
/// Read separately, because `variables_info` shows variables persisted since the server's start as runtime changes.
const MYSQL_PERSISTED: &str =
    "SELECT VARIABLE_NAME AS name, VARIABLE_VALUE AS value, 'PERSISTED' AS source FROM performance_schema.persisted_variables";
const MYSQL_SESSION_VARS: &str = "SELECT VARIABLE_NAME AS name FROM performance_schema.variables_by_thread WHERE THREAD_ID = (SELECT THREAD_ID FROM performance_schema.threads \
    WHERE PROCESSLIST_ID = CONNECTION_ID())";
const MARIADB_EXPLICIT_SETTINGS: &str = "SELECT LOWER(VARIABLE_NAME) AS name, GLOBAL_VALUE AS value, GLOBAL_VALUE_ORIGIN AS source \
    FROM information_schema.SYSTEM_VARIABLES WHERE GLOBAL_VALUE_ORIGIN NOT IN ('COMPILE-TIME', 'AUTO')";

/// Lists the stored programs that would fail if the `engines`, a regular expression, were disabled.
fn engine_users_sql(engines: &str) -> String {
    format!(
        "SELECT CONCAT(db, '.', name) AS name FROM (\
         SELECT ROUTINE_SCHEMA, ROUTINE_NAME, ROUTINE_DEFINITION, SQL_MODE FROM information_schema.ROUTINES \
         UNION ALL SELECT TRIGGER_SCHEMA, TRIGGER_NAME, ACTION_STATEMENT, SQL_MODE FROM information_schema.TRIGGERS \
         UNION ALL SELECT EVENT_SCHEMA, EVENT_NAME, EVENT_DEFINITION, SQL_MODE FROM information_schema.EVENTS) \
         AS program (db, name, body, mode) \
         WHERE db <> 'sys' AND mode LIKE '%NO_ENGINE_SUBSTITUTION%' AND REGEXP_LIKE(body, 'engine[^a-z_]+({engines})', 'i')"
    )
}

const MYSQL_EXTERNAL_FILES: &str = "SELECT FILE_NAME AS name FROM information_schema.FILES \
    WHERE FILE_TYPE = 'TABLESPACE' AND (FILE_NAME LIKE '/%' OR FILE_NAME LIKE '../%')";
const MARIADB_EXTERNAL_FILES: &str = "SELECT FILENAME AS name FROM information_schema.INNODB_SYS_TABLESPACES \
    WHERE FILENAME LIKE '/%' AND NAME NOT LIKE 'innodb\\_%'";
const MYSQL_ENCRYPTED: &str = "SELECT NAME AS name FROM information_schema.INNODB_TABLESPACES WHERE ENCRYPTION = 'Y'";
const MARIADB_ENCRYPTED: &str = "SELECT NAME AS name FROM information_schema.INNODB_TABLESPACES_ENCRYPTION WHERE ENCRYPTION_SCHEME <> 0 AND MIN_KEY_VERSION > 0";

const MYSQL_SOURCES: &str = "SELECT HOST AS name FROM performance_schema.replication_connection_configuration \
    WHERE HOST <> '' AND CHANNEL_NAME NOT LIKE 'group_replication%'";

const MYSQL_ACTIVE_SOURCES: &str = "SELECT c.HOST AS name FROM performance_schema.replication_connection_configuration c \
    JOIN performance_schema.replication_connection_status s ON s.CHANNEL_NAME = c.CHANNEL_NAME \
    WHERE c.HOST <> '' AND c.CHANNEL_NAME NOT LIKE 'group_replication%' AND s.SERVICE_STATE = 'ON'";

/// Read with SELECT, because `SHOW VARIABLES` truncates long values.
const MYSQL_EXECUTED_GTIDS: &str = "SELECT @@GLOBAL.gtid_executed AS name";
const MYSQL_RECEIVED_GTIDS: &str = "SELECT RECEIVED_TRANSACTION_SET AS name FROM performance_schema.replication_connection_status \
    WHERE CHANNEL_NAME NOT LIKE 'group_replication%'";

/// These bypass `read_only`, `offline_mode` or `init_connect`.
const BYPASS_PRIVILEGES: &str =
    "('SUPER','CONNECTION_ADMIN','SYSTEM_VARIABLES_ADMIN','CONNECTION ADMIN','READ_ONLY ADMIN','READ ONLY ADMIN')";

impl Facts {
    pub(super) async fn read(kind: EngineKind, login: &SocketLogin) -> Result<Self, EngineError> {
        let call = Call::new("query the old server", QUERY_TIMEOUT);
        let socket = login.directory.join(&login.socket);
        let target = Target::new("localhost", 3306, &login.user, &login.password).with_socket(&socket);
        // Keep TLS for a MySQL login with a password: on a socket, `caching_sha2_password` expects the plain password at the
        // first login, and sqlx sends that only over TLS.
        let target = if kind == EngineKind::Mysql && !login.password.reveal().is_empty() { target } else { target.without_tls() };
        let mut session = target.connect(&call).await.map_err(|failed| explain_login_error(failed.error, &login.user))?;
        let mut bare = target.without_setup().connect(&call).await?;
        let facts = Self::query(kind, &mut session, &mut bare, call).await?;
        let prepared_xa = FactReader { session: &mut session, call }.rows("XA RECOVER").await?.len() as u64;
        Ok(Self { prepared_xa, ..facts })
    }

    /// Reads the facts over existing sessions. `bare` is a session that has set no variables, because the server would report
    /// those as runtime changes. Does not count prepared XA transactions: the source of a migration keeps running, so they can
    /// still be resolved there.
    pub(super) async fn query(
        kind: EngineKind,
        session: &mut Session,
        bare: &mut Session,
        call: Call,
    ) -> Result<Self, EngineError> {
        let mut reader = FactReader { session, call };
        let is_mysql = kind == EngineKind::Mysql;
        let pick = |mysql, mariadb| if is_mysql { mysql } else { mariadb };
        let variables = reader.rows("SHOW GLOBAL VARIABLES").await?;
        let mut explicit = bare.rows(&call, pick(MYSQL_EXPLICIT_SETTINGS, MARIADB_EXPLICIT_SETTINGS)).await?;
        let mut session_vars = BTreeSet::new();
        if is_mysql {
            explicit.extend(bare.rows(&call, MYSQL_PERSISTED).await?);
            session_vars.extend(reader.names(MYSQL_SESSION_VARS).await?);
        }
        let installed = reader.names("SELECT name FROM mysql.plugin").await?;
        let plugins = reader
            .rows(
                "SELECT PLUGIN_NAME AS name, PLUGIN_LIBRARY AS so FROM information_schema.PLUGINS \
                 WHERE PLUGIN_LIBRARY IS NOT NULL AND PLUGIN_STATUS = 'ACTIVE'",
            )
            .await?;
        let logins = reader.rows("SELECT user AS user, host AS host, plugin AS plugin FROM mysql.user").await?;
        let databases =
            format!("SELECT SCHEMA_NAME AS name FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {SYSTEM_SCHEMAS}");
        let user_tables = format!(
            "FROM information_schema.TABLES t WHERE t.TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND t.TABLE_SCHEMA NOT IN {SYSTEM_SCHEMAS}"
        );
        let name = "CONCAT(t.TABLE_SCHEMA, '.', t.TABLE_NAME)";
        let not_innodb = format!(
            "SELECT CONCAT({name}, ' (', COALESCE(t.ENGINE, 'broken'), ')') AS name {user_tables} AND COALESCE(t.ENGINE, '') <> 'InnoDB'"
        );
        let keyless = format!(
            "SELECT {name} AS name {user_tables} AND NOT EXISTS (SELECT 1 FROM information_schema.TABLE_CONSTRAINTS c \
             WHERE c.TABLE_SCHEMA = t.TABLE_SCHEMA AND c.TABLE_NAME = t.TABLE_NAME AND c.CONSTRAINT_TYPE IN ('PRIMARY KEY', 'UNIQUE'))"
        );
        let bypassing = format!(
            "SELECT GRANTEE AS name FROM information_schema.USER_PRIVILEGES WHERE PRIVILEGE_TYPE IN {BYPASS_PRIVILEGES} \
             AND GRANTEE NOT LIKE '\\'mysql.%' AND GRANTEE NOT IN ('\\'root\\'@\\'localhost\\'', '\\'mysql\\'@\\'localhost\\'', '\\'mariadb.sys\\'@\\'localhost\\'') GROUP BY GRANTEE"
        );
        let replicas = format!(
            "SELECT CONCAT(USER, ' from ', HOST) AS name FROM {} WHERE COMMAND LIKE 'Binlog Dump%'",
            pick("performance_schema.processlist", "information_schema.PROCESSLIST")
        );
        let (sources, active_sources) = reader.sources(is_mysql).await?;
        let mut gtids = Vec::new();
        for sql in [MYSQL_EXECUTED_GTIDS, MYSQL_RECEIVED_GTIDS].into_iter().filter(|_| is_mysql) {
            gtids.extend(reader.names(sql).await?);
        }
        Ok(Self {
            variables: variables
                .iter()
                .map(|row| (row.text("Variable_name").to_lowercase(), row.text("Value").to_owned()))
                .collect(),
            explicit_settings: explicit.iter().map(ExplicitSetting::read).collect(),
            session_vars,
            plugins: plugins.iter().map(|row| Plugin::read(row, &installed)).collect(),
            logins: logins.iter().map(Login::read).collect(),
            databases: reader.names(&databases).await?,
            table_count: reader.count(&format!("SELECT COUNT(*) AS number {user_tables}")).await?,
            non_innodb_tables: reader.names(&not_innodb).await?,
            memory_users: if is_mysql { reader.names(&engine_users_sql("memory|heap")).await? } else { Vec::new() },
            myisam_users: if is_mysql { reader.names(&engine_users_sql("myisam")).await? } else { Vec::new() },
            keyless_tables: reader.names(&keyless).await?,
            trx_versioned_columns: versioned_by_transaction_id(reader.session, &call).await?,
            external_files: reader.names(pick(MYSQL_EXTERNAL_FILES, MARIADB_EXTERNAL_FILES)).await?,
            encrypted_tablespaces: reader.names(pick(MYSQL_ENCRYPTED, MARIADB_ENCRYPTED)).await?,
            prepared_xa: 0,
            sources,
            active_sources,
            gtids,
            replicas: reader.names(&replicas).await?,
            binlog_filters: reader.binlog_filters(kind).await?,
            bypass_accounts: reader.names(&bypassing).await?,
        })
    }

    /// Empty if the server has no such variable.
    pub(super) fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        matches!(self.variable(name).to_ascii_uppercase().as_str(), "ON" | "1" | "YES")
    }
}

struct FactReader<'a> {
    session: &'a mut Session,
    call: Call,
}

impl FactReader<'_> {
    async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.session.rows(&self.call, sql).await.map_err(|failed| match failed.fault() {
            Fault::Denied => missing_privileges(failed.error),
            _ => failed.error,
        })
    }

    async fn names(&mut self, sql: &str) -> Result<Vec<String>, EngineError> {
        let rows = self.rows(sql).await?;
        Ok(rows.iter().take(MAX_NAMES).map(|row| row.text("name").to_owned()).collect())
    }

    /// Returns the configured sources, and those whose receiver is running.
    async fn sources(&mut self, is_mysql: bool) -> Result<(Vec<String>, Vec<String>), EngineError> {
        if is_mysql {
            return Ok((self.names(MYSQL_SOURCES).await?, self.names(MYSQL_ACTIVE_SOURCES).await?));
        }
        let rows = self.rows("SHOW ALL SLAVES STATUS").await?;
        let hosts = |rows: Vec<&Row>| rows.iter().map(|row| row.text("Master_Host").to_owned()).collect();
        let active = rows.iter().filter(|row| row.text("Slave_IO_Running") == "Yes").collect();
        Ok((hosts(rows.iter().collect()), hosts(active)))
    }

    async fn binlog_filters(&mut self, kind: EngineKind) -> Result<Vec<String>, EngineError> {
        let version = self.names("SELECT VERSION() AS name").await?.concat();
        let rows = self.rows(binlog_status_sql(kind, &version)).await?;
        let options = rows.iter().flat_map(|row| ["Binlog_Do_DB", "Binlog_Ignore_DB"].map(|name| (name, row.text(name))));
        Ok(options
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("{}={value}", name.to_lowercase()))
            .collect())
    }

    async fn count(&mut self, sql: &str) -> Result<u64, EngineError> {
        Ok(self.rows(sql).await?.first().and_then(|row| row.number("number")).unwrap_or(0))
    }
}

impl ExplicitSetting {
    fn read(row: &Row) -> Self {
        let set_at_runtime = matches!(row.text("source"), "DYNAMIC" | "SQL");
        Self { name: row.text("name").to_lowercase(), value: row.text("value").to_owned(), set_at_runtime }
    }
}

impl Plugin {
    fn read(row: &Row, installed: &[String]) -> Self {
        let (name, library) = (row.text("name").to_owned(), row.text("so").to_owned());
        let installed = installed.iter().any(|known| known.eq_ignore_ascii_case(&name));
        Self { name, library, installed }
    }
}

impl Login {
    fn read(row: &Row) -> Self {
        let text = |column| row.text(column).to_owned();
        Self { user: text("user"), host: text("host"), plugin: text("plugin") }
    }
}

fn explain_login_error(error: EngineError, user: &str) -> EngineError {
    if error.fault != Fault::Denied {
        return error;
    }
    let detail = format!(
        "{user} cannot log in through the socket ({}): pass an account with all privileges as --login NAME --password-file FILE",
        error.detail
    );
    EngineError::new(error.doing, Fault::Refused, detail)
}

fn missing_privileges(error: EngineError) -> EngineError {
    let detail = format!("the account lacks privileges ({}): pass one with all privileges as --login NAME", error.detail);
    EngineError::new(error.doing, Fault::Refused, detail)
}

/// Finds the period columns of tables that are versioned by transaction ID. Queries one locked table at a time, because listing
/// all columns at once would make MariaDB call the functions of every view.
async fn versioned_by_transaction_id(session: &mut Session, call: &Call) -> Result<Vec<String>, EngineError> {
    let tables =
        "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_TYPE = 'SYSTEM VERSIONED'";
    let mut found = Vec::new();
    for table in session.rows(call, tables).await? {
        let (database, name) = (table.text("db"), table.text("name"));
        let columns = format!(
            "BEGIN; SELECT 1 FROM {} {REJECT_VIEW_HINT} LIMIT 0; SELECT COLUMN_NAME FROM information_schema.COLUMNS \
             WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND DATA_TYPE = 'bigint' AND GENERATION_EXPRESSION = 'ROW END'; COMMIT",
            qualified_name(database, name),
            literal(database),
            literal(name)
        );
        found.extend(session.rows(call, &columns).await?.iter().map(|row| format!("{database}.{name}.{}", row.first())));
    }
    Ok(found)
}
