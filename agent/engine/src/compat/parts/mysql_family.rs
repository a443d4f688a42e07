//! [`Parts`] for MySQL and MariaDB: their dump tool and their client.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::{Parts, job};
use crate::bootstrap::login_options;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::partial_restore::{LOADER, admin_target, quote_grantee};
use crate::mysql_family::session::{Call, Session, identifier, literal};
use crate::partial_restore::{Part, already_exists, not_found};

macro_rules! impl_parts {
    ($engine:ident) => {
        #[async_trait]
        impl Parts for crate::$engine {
            async fn take_out(&self, part: &Part, into: &str, to: &Path, deadline: Duration) -> Result<Job, EngineError> {
                let call = Call::new("extract it from the backup", deadline);
                let mut session = admin_target(EngineKind::$engine, &self.config).unlogged().connect(&call).await?;
                Dialect { kind: EngineKind::$engine }.take_out(&mut session, &call, &self.config, (part, into, to)).await
            }

            async fn put_in(&self, part: &Part, into: &str, from: &Path, deadline: Duration) -> Result<Job, EngineError> {
                let call = Call::new("load it into the cluster", deadline);
                let mut session = admin_target(EngineKind::$engine, &self.config).connect(&call).await?;
                Dialect { kind: EngineKind::$engine }.put_in(&mut session, &call, &self.config, (part, into, from)).await
            }

            async fn begin(&self, part: &Part, into: &str, deadline: Duration) -> Result<(), EngineError> {
                let call = Call::new("create the restore target", deadline);
                Dialect { kind: EngineKind::$engine }
                    .begin(
                        &mut admin_target(EngineKind::$engine, &self.config).connect(&call).await?,
                        &call,
                        &self.config,
                        (part, into),
                    )
                    .await
            }

            async fn size(&self, part: &Part, deadline: Duration) -> Result<u64, EngineError> {
                let call = Call::new("measure it", deadline);
                Dialect { kind: EngineKind::$engine }
                    .size(&mut admin_target(EngineKind::$engine, &self.config).connect(&call).await?, &call, part)
                    .await
            }

            async fn settle(&self, part: &Part, into: &str, is_good: bool, deadline: Duration) -> Result<(), EngineError> {
                let call = Call::new("finalize the restored objects", deadline);
                let mut session = admin_target(EngineKind::$engine, &self.config).connect(&call).await?;
                Dialect { kind: EngineKind::$engine }.settle(&mut session, &call, (part, into), is_good).await
            }
        }
    };
}

impl_parts!(Mysql);
impl_parts!(Mariadb);

struct Dialect {
    kind: EngineKind,
}

impl Dialect {
    fn tools(&self) -> (Tool, Tool, &'static str) {
        match self.kind {
            EngineKind::Mariadb => (Tool::MariadbDump, Tool::MariadbClient, "mariadb.sock"),
            _ => (Tool::MysqlDump, Tool::MysqlClient, "mysql.sock"),
        }
    }

    /// The option file with which a tool logs in over the socket in the run directory.
    fn login_file(&self, config: &Config, user: &str, name: &str) -> FileContent {
        let socket = config.run_dir.join(self.tools().2).display().to_string();
        let no_tls = if self.kind == EngineKind::Mariadb { "skip-ssl\n" } else { "" };
        let text = login_options("client", user, &config.admin_password, &socket) + "default-character-set=utf8mb4\n" + no_tls;
        FileContent { path: config.run_dir.join(name), text }
    }

    async fn take_out(
        &self,
        sql: &mut Session,
        call: &Call,
        config: &Config,
        (part, into, to): (&Part, &str, &Path),
    ) -> Result<Job, EngineError> {
        let existing = match &part.table {
            Some(_) => format!(
                "SELECT TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_SCHEMA = {}",
                literal(&part.database)
            ),
            None => "SELECT SCHEMA_NAME AS name FROM information_schema.SCHEMATA".to_owned(),
        };
        let existing: Vec<String> = sql.rows(call, &existing).await?.iter().map(|row| row.text("name").to_owned()).collect();
        if !existing.contains(part.table.as_ref().unwrap_or(&part.database)) {
            return Err(not_found(call.action, part, &existing));
        }
        let secret = self.login_file(config, "regent", "part-out.cnf");
        let mut args = vec![format!("--defaults-file={}", secret.path.display())];
        args.extend(
            ["--single-transaction", "--quick", "--hex-blob", "--no-tablespaces", "--skip-add-locks", "--routines"]
                .map(str::to_owned),
        );
        if self.kind == EngineKind::Mysql {
            args.push("--set-gtid-purged=OFF".to_owned());
        }
        if part.table.is_some() {
            // Omit DROP TABLE from the dump, because a user may create a table with the same name before the load.
            args.push("--skip-add-drop-table".to_owned());
        }
        match &part.table {
            // A whole database that is restored in place keeps its events.
            None if into == part.database => args.push("--events".to_owned()),
            None => {}
            Some(_) if into == part.database => args.retain(|arg| arg != "--routines"),
            Some(table) => {
                args.retain(|arg| arg != "--routines");
                args.push("--skip-triggers".to_owned());
                self.drop_foreign_keys(sql, call, &part.database, table).await?;
            }
        }
        args.push(part.database.clone());
        args.extend(part.table.clone());
        Ok(job(self.tools().0, args, Vec::new(), secret, (None, Some(to))))
    }

    /// Drops the table's foreign keys before the dump. In the target database, they would reference missing tables.
    async fn drop_foreign_keys(&self, sql: &mut Session, call: &Call, database: &str, table: &str) -> Result<(), EngineError> {
        let keys = format!(
            "SELECT CONSTRAINT_NAME AS name FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = {} AND TABLE_NAME = {}",
            literal(database),
            literal(table)
        );
        let keys: Vec<String> =
            sql.rows(call, &keys).await?.iter().map(|row| format!("DROP FOREIGN KEY {}", identifier(row.text("name")))).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let name = format!("{}.{}", identifier(database), identifier(table));
        Ok(sql.run(call, &format!("SET GLOBAL read_only = OFF; ALTER TABLE {name} {}", keys.join(", "))).await?)
    }

    async fn put_in(
        &self,
        sql: &mut Session,
        call: &Call,
        config: &Config,
        (part, into, from): (&Part, &str, &Path),
    ) -> Result<Job, EngineError> {
        let (name, is_in_place) = (literal(into), into == part.database);
        let existing =
            sql.row(call, &format!("SELECT 1 AS there FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = {name}")).await?;
        match &part.table {
            Some(table) if is_in_place => {
                let query = format!(
                    "SELECT 1 AS there FROM information_schema.TABLES WHERE TABLE_SCHEMA = {name} AND TABLE_NAME = {}",
                    literal(table)
                );
                if sql.row(call, &query).await?.is_some() {
                    return Err(already_exists(call.action, &format!("a table {part}")));
                }
            }
            _ if existing.is_some() => return Err(already_exists(call.action, &format!("a database {into}"))),
            _ => {}
        }
        let user = if self.kind == EngineKind::Mariadb { LOADER } else { "regent" };
        let secret = self.login_file(config, user, "part-in.cnf");
        let args =
            vec![format!("--defaults-file={}", secret.path.display()), "--binary-mode".to_owned(), format!("--database={into}")];
        Ok(job(self.tools().1, args, Vec::new(), secret, (Some(from), None)))
    }

    async fn begin(
        &self,
        sql: &mut Session,
        call: &Call,
        config: &Config,
        (part, into): (&Part, &str),
    ) -> Result<(), EngineError> {
        self.require_writable(sql, call).await?;
        // Fails if a user has created the target database in the meantime.
        let verb =
            if part.table.is_some() && into == part.database { "CREATE DATABASE IF NOT EXISTS" } else { "CREATE DATABASE" };
        sql.run(call, &format!("{verb} {}", identifier(into))).await?;
        if self.kind == EngineKind::Mariadb {
            let create = crate::mariadb::accounts::replace_account_sql(LOADER, "localhost", &config.admin_password);
            let pattern = identifier(&into.replace('_', "\\_"));
            // Definitions may use tables, sequences and functions of other databases.
            let account = format!(
                "{create}; GRANT ALL ON {pattern}.* TO {LOADER}@localhost; \
                 GRANT SET USER, SELECT, INSERT, EXECUTE ON *.* TO {LOADER}@localhost"
            );
            sql.run(call, &account).await?;
        }
        Ok(())
    }

    /// Fails if the server is read-only. The agent's account could still write to a demoted primary, which would then diverge
    /// from the new one.
    async fn require_writable(&self, sql: &mut Session, call: &Call) -> Result<(), EngineError> {
        if !sql.is_writable(call).await? {
            return Err(call.error(Fault::ReadOnly, "this server is no longer the primary"));
        }
        Ok(())
    }

    async fn size(&self, sql: &mut Session, call: &Call, part: &Part) -> Result<u64, EngineError> {
        let table = part.table.as_ref().map_or(String::new(), |table| format!(" AND TABLE_NAME = {}", literal(table)));
        let size = format!(
            "SELECT CAST(COALESCE(SUM(DATA_LENGTH + INDEX_LENGTH), 0) AS UNSIGNED) AS size FROM information_schema.TABLES \
             WHERE TABLE_SCHEMA = {}{table}",
            literal(&part.database)
        );
        Ok(sql.row(call, &size).await?.and_then(|row| row.number("size")).unwrap_or(0))
    }

    async fn settle(
        &self,
        sql: &mut Session,
        call: &Call,
        (part, into): (&Part, &str),
        succeeded: bool,
    ) -> Result<(), EngineError> {
        self.require_writable(sql, call).await?;
        let is_in_place = into == part.database;
        if self.kind == EngineKind::Mariadb {
            sql.run(call, &format!("DROP USER IF EXISTS {LOADER}@localhost")).await?;
        }
        match (&part.table, succeeded) {
            (_, true) if is_in_place => Ok(()),
            (_, true) => self.copy_grants(sql, call, &part.database, into).await,
            (Some(table), false) if is_in_place => {
                Ok(sql.run(call, &format!("DROP TABLE IF EXISTS {}.{}", identifier(into), identifier(table))).await?)
            }
            (_, false) => Ok(sql.run(call, &format!("DROP DATABASE IF EXISTS {}", identifier(into))).await?),
        }
    }

    /// Grants the original's database-level privileges on the copy.
    async fn copy_grants(&self, sql: &mut Session, call: &Call, from: &str, to: &str) -> Result<(), EngineError> {
        // In a grant, `_` in a database name is a wildcard unless it is escaped, so look for both spellings.
        let escaped = from.replace('_', "\\_");
        let query = format!(
            "SELECT GRANTEE AS who, GROUP_CONCAT(PRIVILEGE_TYPE SEPARATOR ', ') AS what FROM information_schema.SCHEMA_PRIVILEGES \
             WHERE TABLE_SCHEMA IN ({}, {}) GROUP BY GRANTEE",
            literal(from),
            literal(&escaped)
        );
        let pattern = identifier(&to.replace('_', "\\_"));
        for row in sql.rows(call, &query).await? {
            let Some(grantee) = quote_grantee(row.text("who")) else { continue };
            sql.run(call, &format!("GRANT {} ON {pattern}.* TO {grantee}", row.text("what"))).await?;
        }
        Ok(())
    }
}
