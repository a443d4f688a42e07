//! What a server holds, as text that can be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use regent_core::{EngineKind, MemberId};
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Row as _, raw_sql};

use super::{family, postgres};
use crate::cluster::Cluster;

/// How people's superuser gets in.
#[derive(Clone)]
pub(super) enum Way {
    Family(Box<MySqlConnectOptions>),
    Postgres(Box<PgConnectOptions>),
}

/// Everything that must be the same afterwards, by name.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Snapshot {
    facts: BTreeMap<&'static str, Vec<String>>,
    settings: BTreeMap<String, String>,
    /// Settings that people have made.
    tuned: &'static [&'static str],
}

/// A connection.
pub(super) enum Session {
    Family(Box<MySqlConnection>),
    Postgres(Box<PgConnection>),
}

// === impl Session ===

impl Session {
    pub(super) async fn run(&mut self, sql: &str) -> Result<()> {
        let sql = AssertSqlSafe(sql.to_owned());
        match self {
            Self::Family(connection) => raw_sql(sql).execute(&mut **connection).await.map(drop)?,
            Self::Postgres(connection) => raw_sql(sql).execute(&mut **connection).await.map(drop)?,
        }
        Ok(())
    }
}

// === impl Way ===

impl Way {
    pub(super) fn family(socket: &Path) -> Self {
        let options =
            MySqlConnectOptions::new().socket(socket).username("root").database("mysql").ssl_mode(MySqlSslMode::Disabled);
        let options = options.pipes_as_concat(false).no_engine_substitution(false).timezone(None).set_names(false);
        Self::Family(Box::new(options.disable_statement_logging()))
    }

    pub(super) fn postgres(port: u16, database: &str) -> Self {
        Self::postgres_as(port, database, postgres::SUPERUSER)
    }

    /// Somebody else with the same password.
    pub(super) fn postgres_as(port: u16, database: &str, user: &str) -> Self {
        let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username(user);
        let options = options.password(postgres::PASSWORD).database(database).ssl_mode(PgSslMode::Disable);
        Self::Postgres(Box::new(options.disable_statement_logging()))
    }

    /// An ordinary account, as an application comes.
    pub(super) fn application(cluster: &Cluster, port: u16) -> Self {
        let app = cluster.application();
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
                Self::Family(Box::new(options.disable_statement_logging()))
            }
        }
    }

    /// A connection that is kept.
    pub(super) async fn open(&self) -> Result<Session> {
        Ok(match self {
            Self::Family(options) => Session::Family(Box::new(options.connect().await?)),
            Self::Postgres(options) => Session::Postgres(Box::new(options.connect().await?)),
        })
    }

    /// The rows of one statement, their columns joined.
    pub(super) async fn texts(&self, sql: &str) -> Result<Vec<String>> {
        let sql = AssertSqlSafe(sql.to_owned());
        let joined = |columns: Vec<Option<String>>| {
            columns.into_iter().map(|text| text.unwrap_or_else(|| "NULL".to_owned())).collect::<Vec<_>>().join(" | ")
        };
        Ok(match self {
            Self::Family(options) => {
                let rows = raw_sql(sql).fetch_all(&mut options.connect().await?).await?;
                let text =
                    |row: &sqlx::mysql::MySqlRow, column| row.try_get_unchecked::<Option<String>, _>(column).unwrap_or_default();
                rows.iter().map(|row| joined((0..row.len()).map(|column| text(row, column)).collect())).collect()
            }
            Self::Postgres(options) => {
                let rows = raw_sql(sql).fetch_all(&mut options.connect().await?).await?;
                let text =
                    |row: &sqlx::postgres::PgRow, column| row.try_get_unchecked::<Option<String>, _>(column).unwrap_or_default();
                rows.iter().map(|row| joined((0..row.len()).map(|column| text(row, column)).collect())).collect()
            }
        })
    }
}

// === impl Snapshot ===

impl Snapshot {
    pub(super) async fn take(engine: EngineKind, way: &Way) -> Result<Self> {
        let (questions, settings, tuned) = match engine {
            EngineKind::Postgres => (postgres::HOLDS, postgres::SETTINGS, postgres::TUNED),
            _ => (family::HOLDS, "SHOW GLOBAL VARIABLES", family::TUNED),
        };
        let mut facts = BTreeMap::new();
        for (name, sql) in questions {
            facts.insert(*name, way.texts(sql).await.with_context(|| format!("ask for {name}"))?);
        }
        let pair = |row: String| row.split_once(" | ").map(|(name, value)| (name.to_lowercase(), value.to_owned()));
        let settings = way.texts(settings).await?.into_iter().filter_map(pair).collect();
        Ok(Self { facts, settings, tuned })
    }

    pub(super) async fn of_member(cluster: &Cluster, id: MemberId) -> Result<Self> {
        let member = cluster.member(id)?;
        let socket = |name: &str| cluster.base().join(&member.name).join("run").join(name);
        let way = match cluster.engine() {
            EngineKind::Postgres => Way::postgres(member.ports.database, "shop"),
            EngineKind::Mysql => Way::family(&socket("mysql.sock")),
            EngineKind::Mariadb => Way::family(&socket("mariadb.sock")),
        };
        Self::take(cluster.engine(), &way).await
    }

    /// Without the rights of those who have all, and of the server's own: a later series has more of them.
    pub(super) fn without_almighty(mut self) -> Self {
        let who = |row: &str| row.split(" | ").next().unwrap_or_default().to_owned();
        if let Some(rights) = self.facts.get_mut("rights") {
            let with = |right: &str| -> BTreeSet<String> {
                rights.iter().filter(|row| row.contains(right)).map(|row| who(row)).collect()
            };
            let (mut almighty, make_users) = (with(" | SUPER | "), with(" | CREATE USER | "));
            // A provider has taken SUPER from it, and left the rest.
            almighty.insert("'root'@'localhost'".to_owned());
            // MySQL's own upgrade gives these to whoever may make users.
            let given = [" | CREATE ROLE | ", " | DROP ROLE | ", " | MANAGE_DATA_MASKING_POLICY | "];
            let is_given = |row: &str| given.iter().any(|right| row.contains(right));
            rights.retain(|row| !(is_given(row) && make_users.contains(&who(row))));
            rights.retain(|row| !almighty.contains(&who(row)) && !row.starts_with("'mysql."));
        }
        self
    }

    /// Fails where anything of people's has become another; `all` settings count for the old server itself.
    pub(super) fn compare(&self, after: &Self, all: bool) -> Result<()> {
        for (name, before) in &self.facts {
            let now = &after.facts[name];
            ensure!(before == now, "{name} are not the same:\n{before:#?}\n{now:#?}");
        }
        for name in self.tuned {
            let (before, now) = (self.settings.get(*name), after.settings.get(*name));
            ensure!(before.is_some() && before == now, "{name} was {before:?}, and is {now:?}");
        }
        let changed = self.changed_settings(after);
        ensure!(!all || changed.iter().all(|name| family::MOVES.contains(&name.as_str())), "settings have changed: {changed:?}");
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
        self.facts.iter().map(|(name, rows)| format!("{} {name}", rows.len())).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(checksum: &str, tuned: &str, other: &str) -> Snapshot {
        let settings = [("work_mem", tuned), ("fsync", other)].map(|(name, value)| (name.to_owned(), value.to_owned()));
        Snapshot { facts: [("rows", vec![checksum.to_owned()])].into(), settings: settings.into(), tuned: &["work_mem"] }
    }

    #[test]
    fn changed_rows_and_parameters_are_caught() {
        let before = snapshot("17", "5MB", "on");
        assert!(before.compare(&before, true).is_ok());
        assert!(before.compare(&snapshot("18", "5MB", "on"), false).is_err());
        assert!(before.compare(&snapshot("17", "4MB", "on"), false).is_err());
        assert!(before.compare(&snapshot("17", "5MB", "off"), true).is_err());
        assert!(before.compare(&snapshot("17", "5MB", "off"), false).is_ok());
    }
}
