//! Snapshots of a server's content and parameters, as comparable text.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use regent_core::{EngineKind, MemberId};
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Row as _, raw_sql};

use super::{mysql_family, postgres};
use crate::cluster::Cluster;

/// Connection options for one account. The `Mysql` variants in this file also cover MariaDB.
#[derive(Clone)]
pub(super) enum Connector {
    Mysql(Box<MySqlConnectOptions>),
    Postgres(Box<PgConnectOptions>),
}

/// Everything that an adoption or migration must preserve.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Snapshot {
    content: BTreeMap<&'static str, Vec<String>>,
    settings: BTreeMap<String, String>,
    /// Parameters that the server's operator has changed.
    tuned_parameters: &'static [&'static str],
}

pub(super) enum Session {
    Mysql(Box<MySqlConnection>),
    Postgres(Box<PgConnection>),
}

impl Session {
    pub(super) async fn execute(&mut self, sql: &str) -> Result<()> {
        let sql = AssertSqlSafe(sql.to_owned());
        match self {
            Self::Mysql(connection) => raw_sql(sql).execute(&mut **connection).await.map(drop)?,
            Self::Postgres(connection) => raw_sql(sql).execute(&mut **connection).await.map(drop)?,
        }
        Ok(())
    }
}

impl Connector {
    pub(super) fn mysql(socket: &Path) -> Self {
        let options =
            MySqlConnectOptions::new().socket(socket).username("root").database("mysql").ssl_mode(MySqlSslMode::Disabled);
        let options = options.pipes_as_concat(false).no_engine_substitution(false).timezone(None).set_names(false);
        Self::Mysql(Box::new(options.disable_statement_logging()))
    }

    pub(super) fn postgres(port: u16, database: &str) -> Self {
        Self::postgres_as(port, database, postgres::SUPERUSER)
    }

    /// Connects as `user`, who must have the superuser's password.
    pub(super) fn postgres_as(port: u16, database: &str, user: &str) -> Self {
        let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username(user);
        let options = options.password(postgres::PASSWORD).database(database).ssl_mode(PgSslMode::Disable);
        Self::Postgres(Box::new(options.disable_statement_logging()))
    }

    /// Connects with the application's unprivileged account.
    pub(super) fn application(cluster: &Cluster, port: u16) -> Self {
        let app = cluster.app_account();
        match cluster.engine() {
            EngineKind::Postgres => {
                let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username(&app.user);
                let options = options.password(&app.password).database(&app.database).ssl_mode(PgSslMode::Disable);
                Self::Postgres(Box::new(options.disable_statement_logging()))
            }
            _ => {
                let options = MySqlConnectOptions::new().host("127.0.0.1").port(port).username(&app.user);
                let options = options.password(&app.password).database(&app.database).ssl_mode(MySqlSslMode::Preferred);
                let options = options.pipes_as_concat(false).no_engine_substitution(false).timezone(None).set_names(false);
                Self::Mysql(Box::new(options.disable_statement_logging()))
            }
        }
    }

    pub(super) async fn connect(&self) -> Result<Session> {
        Ok(match self {
            Self::Mysql(options) => Session::Mysql(Box::new(options.connect().await?)),
            Self::Postgres(options) => Session::Postgres(Box::new(regent_login::connect(options).await?)),
        })
    }

    /// Runs one statement on a new connection. Returns each row with its columns joined by ` | `.
    pub(super) async fn query(&self, sql: &str) -> Result<Vec<String>> {
        let sql = AssertSqlSafe(sql.to_owned());
        let joined = |columns: Vec<Option<String>>| {
            columns.into_iter().map(|text| text.unwrap_or_else(|| "NULL".to_owned())).collect::<Vec<_>>().join(" | ")
        };
        Ok(match self {
            Self::Mysql(options) => {
                let rows = raw_sql(sql).fetch_all(&mut options.connect().await?).await?;
                let text =
                    |row: &sqlx::mysql::MySqlRow, column| row.try_get_unchecked::<Option<String>, _>(column).unwrap_or_default();
                rows.iter().map(|row| joined((0..row.len()).map(|column| text(row, column)).collect())).collect()
            }
            Self::Postgres(options) => {
                let rows = raw_sql(sql).fetch_all(&mut regent_login::connect(options).await?).await?;
                let text =
                    |row: &sqlx::postgres::PgRow, column| row.try_get_unchecked::<Option<String>, _>(column).unwrap_or_default();
                rows.iter().map(|row| joined((0..row.len()).map(|column| text(row, column)).collect())).collect()
            }
        })
    }
}

impl Snapshot {
    pub(super) async fn take(engine: EngineKind, db: &Connector) -> Result<Self> {
        let (queries, settings, tuned) = match engine {
            EngineKind::Postgres => (postgres::CONTENT_QUERIES, postgres::SETTINGS_QUERY, postgres::TUNED_PARAMETERS),
            _ => (mysql_family::CONTENT_QUERIES, "SHOW GLOBAL VARIABLES", mysql_family::TUNED_PARAMETERS),
        };
        let mut content = BTreeMap::new();
        for (name, sql) in queries {
            content.insert(*name, db.query(sql).await.with_context(|| format!("ask for {name}"))?);
        }
        let pair = |row: String| row.split_once(" | ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let settings = db.query(settings).await?.into_iter().filter_map(pair).collect();
        Ok(Self { content, settings, tuned_parameters: tuned })
    }

    pub(super) async fn of_member(cluster: &Cluster, id: MemberId) -> Result<Self> {
        let member = cluster.member(id)?;
        let socket = |name: &str| cluster.base_dir().join(&member.name).join("run").join(name);
        let db = match cluster.engine() {
            EngineKind::Postgres => Connector::postgres(member.ports.database, "shop"),
            EngineKind::Mysql => Connector::mysql(&socket("mysql.sock")),
            EngineKind::Mariadb => Connector::mysql(&socket("mariadb.sock")),
        };
        Self::take(cluster.engine(), &db).await
    }

    /// Removes the privileges of superusers and system accounts from the snapshot, because a later major version grants these
    /// accounts more privileges.
    pub(super) fn without_admins(mut self) -> Self {
        let grantee = |row: &str| row.split(" | ").next().unwrap_or_default().to_owned();
        if let Some(grants) = self.content.get_mut("rights") {
            let holders = |privilege: &str| -> BTreeSet<String> {
                grants.iter().filter(|row| row.contains(privilege)).map(|row| grantee(row)).collect()
            };
            let (mut admins, user_admins) = (holders(" | SUPER | "), holders(" | CREATE USER | "));
            // Exclude root by name, because on a managed server it has every privilege except SUPER.
            admins.insert("'root'@'localhost'".to_owned());
            // Ignore these privileges for accounts that have CREATE USER, because a MySQL upgrade grants them to all such
            // accounts.
            let implied = [" | CREATE ROLE | ", " | DROP ROLE | ", " | MANAGE_DATA_MASKING_POLICY | "];
            let is_implied = |row: &str| implied.iter().any(|privilege| row.contains(privilege));
            grants.retain(|row| !(is_implied(row) && user_admins.contains(&grantee(row))));
            grants.retain(|row| !admins.contains(&grantee(row)) && !row.starts_with("'mysql."));
        }
        self
    }

    /// Fails if the content or one of `tuned_parameters` differs in `after`. With `strict`, all other parameters must match too,
    /// except those that change across restarts. Use `strict` for two snapshots of the same server.
    pub(super) fn ensure_unchanged(&self, after: &Self, strict: bool) -> Result<()> {
        for (name, before) in &self.content {
            let now = &after.content[name];
            ensure!(before == now, "{name} are not the same:\n{before:#?}\n{now:#?}");
        }
        for name in self.tuned_parameters {
            let (before, now) = (self.settings.get(*name), after.settings.get(*name));
            ensure!(before.is_some() && before == now, "{name} was {before:?}, and is {now:?}");
        }
        let changed = self.changed_settings(after);
        ensure!(
            !strict || changed.iter().all(|name| mysql_family::VOLATILE_VARIABLES.contains(&name.as_str())),
            "settings have changed: {changed:?}"
        );
        Ok(())
    }

    pub(super) fn changed_settings(&self, after: &Self) -> Vec<String> {
        self.settings
            .iter()
            .filter(|(name, value)| after.settings.get(*name) != Some(*value))
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub(super) fn summary(&self) -> String {
        self.content.iter().map(|(name, rows)| format!("{} {name}", rows.len())).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(checksum: &str, tuned: &str, other: &str) -> Snapshot {
        let settings = [("work_mem", tuned), ("fsync", other)].map(|(name, value)| (name.to_owned(), value.to_owned()));
        Snapshot {
            content: [("rows", vec![checksum.to_owned()])].into(),
            settings: settings.into(),
            tuned_parameters: &["work_mem"],
        }
    }

    #[test]
    fn changed_rows_and_parameters_are_caught() {
        let before = snapshot("17", "5MB", "on");
        assert!(before.ensure_unchanged(&before, true).is_ok());
        assert!(before.ensure_unchanged(&snapshot("18", "5MB", "on"), false).is_err());
        assert!(before.ensure_unchanged(&snapshot("17", "4MB", "on"), false).is_err());
        assert!(before.ensure_unchanged(&snapshot("17", "5MB", "off"), true).is_err());
        assert!(before.ensure_unchanged(&snapshot("17", "5MB", "off"), false).is_ok());
    }
}
