//! Changes PostgreSQL's parameters through a configuration file, which the server can reload.
//!
//! ```text
//!   Regent's defaults < postgresql.conf < regent_parameters.conf < postgresql.auto.conf < command line (managed)
//! ```

mod check;
mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
pub(super) use files::{AUTO_FILE, PARAMETERS_FILE, make_reloadable, secret_parameters};
use regent_core::{EngineKind, server_settings};

use super::session::{Call, Row, literal};
use super::{Postgres, settings};
use crate::client_rules::{ClientRules, RulesSource};
use crate::server_check::SQL_TIMEOUT;
use crate::traits::{Administration, ParameterCheck, Parameters, RunningParameter};
use crate::{EngineError, Fault, Host, replication_tls};

/// `pg_settings.pending_restart` stays set after a pending value is removed again, so this query reads the files instead.
/// Where this session's own value hides the server's, the value comes from the files too, unless an `ALTER SYSTEM` awaits a reload.
const RUNNING_SQL: &str = "\
    WITH entries AS MATERIALIZED (SELECT * FROM pg_file_settings), files AS (\
      SELECT lower(coalesce(name, substring(error FROM '^parameter \"(.*)\" cannot be changed'))) AS key, \
             bool_or(error IS NOT NULL) AS unapplied, (array_agg(setting ORDER BY seqno DESC))[1] AS desired, \
             (array_agg(setting ORDER BY seqno DESC) FILTER (WHERE sourcefile LIKE '%/postgresql.auto.conf'))[1] AS persisted, \
             (array_agg(setting ORDER BY seqno DESC) \
               FILTER (WHERE sourcefile !~ '/(regent[^/]*|postgresql[.]auto)[.]conf$'))[1] AS in_user_file \
      FROM entries GROUP BY 1) \
    SELECT coalesce(key, lower(name)) AS name, persisted, in_user_file, coalesce(desired, boot_val) AS desired, \
           (unapplied AND context = 'postmaster') IS TRUE AS pending, \
           (sourcefile LIKE '%/postgresql.auto.conf' AND persisted IS NULL) IS TRUE AS was_reset, \
           CASE WHEN source NOT IN ('client', 'session', 'user', 'database', 'database user') THEN current_setting(name) \
                WHEN name IS NULL THEN current_setting(key, true) \
                WHEN (pg_stat_file('postgresql.auto.conf', true)).modification <= pg_conf_load_time() THEN desired END AS value \
    FROM pg_settings FULL JOIN files ON key = lower(name)";
const LIBC_LOCALES: &str = "SELECT DISTINCT unnest(ARRAY[datcollate, datctype]) AS locale FROM pg_database LIMIT 64";

const UNLOGGED_SQL: &str = "SELECT current_database() || '.' || oid::regclass AS name FROM pg_class \
    WHERE CASE WHEN relkind = 'r' AND relpersistence = 'u' THEN pg_relation_size(oid) > 0 END LIMIT 10";

fn running_parameter(row: &Row) -> RunningParameter {
    let text = |column| row.optional(column).map(str::to_owned);
    let is_lower = row.parse::<u64>("desired").zip(row.parse("value")).is_some_and(|(desired, value)| desired < value);
    let lowers_standby_limit = is_lower && settings::STANDBY_MINIMUM_PARAMETERS.contains(&row.text("name"));
    RunningParameter {
        value: text("value"),
        persisted: text("persisted"),
        in_user_file: text("in_user_file"),
        set_at_runtime: row.flag("was_reset"),
        pending_restart: row.flag("pending") || lowers_standby_limit,
        lowers_standby_limit,
    }
}

#[async_trait]
impl Administration for Postgres {
    async fn check(
        &self,
        host: &dyn Host,
        parameters: &Parameters,
        changed: &BTreeSet<String>,
        rules: Option<&ClientRules>,
    ) -> Result<ParameterCheck, EngineError> {
        self.check_parameters(host, parameters, changed, rules).await
    }

    fn set_started_with(&self, parameters: &Parameters) {
        self.live.set_started_with(parameters);
    }

    fn configure(&self, parameters: &Parameters, overrides: &Parameters) {
        self.live.set_parameters(parameters);
        let mut state = self.state();
        state.overrides = Some(overrides.clone());
        // A minimum goes on the command line, where it would override a higher value.
        let configured = |name: &String| overrides.get(name).or_else(|| parameters.get(name))?.parse::<u64>().ok();
        state.min_settings.retain(|name, minimum| configured(name) < Some(*minimum));
    }

    fn set_client_rules(&self, rules: Option<RulesSource>) {
        self.live.update(|config| config.client_rules = rules);
    }

    async fn reload(&self, host: &dyn Host, changed: &BTreeSet<String>) -> Result<BTreeSet<String>, EngineError> {
        let call = Call::new("reload the parameters", SQL_TIMEOUT * 2);
        let mut session = self.control.target().connect(call).await?;
        let sql = format!(
            "SELECT pg_read_file(current_setting('config_file')) AS main, pg_read_file('{PARAMETERS_FILE}', 0, 1048576, true) AS old"
        );
        let before = session.row(&sql).await?;
        let mut start = settings::standby_start(&self.live.desired(), session.major().unwrap_or(0));
        let mut files = vec![files::take_parameters(&mut start)];
        // An older agent may have started this server.
        files.extend((!before.text("main").contains(PARAMETERS_FILE)).then(settings::main_config));
        replication_tls::write(host, files).await?;
        // One invalid line would make the server ignore every later reload, including those of a failover.
        let invalid = format!(
            "SELECT concat_ws(': ', name, error) AS error FROM pg_file_settings \
             WHERE sourcefile LIKE '%/{PARAMETERS_FILE}' AND error <> 'setting could not be applied'"
        );
        if let Some(row) = session.rows(&invalid).await?.first() {
            replication_tls::write(host, vec![settings::file(PARAMETERS_FILE, before.text("old").to_owned())]).await?;
            return Err(call.error(Fault::Refused, row.text("error")));
        }
        Postgres::reload(self, &mut session).await?;
        self.control.target().wait_for_postmaster(&call).await?;
        let fixed = "SELECT lower(name) AS name FROM pg_settings WHERE source = 'command line' AND context <> 'postmaster'";
        let fixed = session.rows(fixed).await?;
        let is_fixed = |name: &&String| files::stays_on_command_line(name) || fixed.iter().any(|row| row.text("name") == *name);
        Ok(changed.iter().filter(is_fixed).cloned().collect())
    }

    async fn running_parameters(&self, deadline: Duration) -> Result<BTreeMap<String, RunningParameter>, EngineError> {
        let target = self.status.target().clone().without_setting("work_mem");
        let rows = target.connect(Call::new("read the parameters", deadline)).await?.rows(RUNNING_SQL).await?;
        let unmanaged = rows.iter().filter(|row| server_settings::check(EngineKind::Postgres, row.text("name")).is_ok());
        Ok(unmanaged.map(|row| (row.text("name").to_owned(), running_parameter(row))).collect())
    }

    async fn change_marker(&self, deadline: Duration) -> Result<String, EngineError> {
        let sql = format!("SELECT concat(pg_conf_load_time(), pg_read_file('{AUTO_FILE}', 0, 1048576, true)) AS marker");
        Ok(self.status.lock(Call::new("read the parameters", deadline)).await?.row(&sql).await?.text("marker").to_owned())
    }

    fn forget_standby_minimums(&self) {
        self.state().min_settings.clear();
    }

    /// The server checks a locale only when a client connects to its database.
    async fn libraries(&self, deadline: Duration) -> Result<BTreeMap<String, bool>, EngineError> {
        let mut session = self.status.target().connect(Call::new("list the locales", deadline)).await?;
        let mut locales = BTreeMap::new();
        for row in session.rows(LIBC_LOCALES).await? {
            let found = session.run(&format!("SELECT set_config('lc_time', {}, true)", literal(row.text("locale")))).await;
            let is_missing = found.as_ref().is_err_and(|error| error.sqlstate() == Some("22023"));
            found.or_else(|error| if is_missing { Ok(()) } else { Err(error) })?;
            locales.insert(format!("the locale {}", row.text("locale")), !is_missing);
        }
        Ok(locales)
    }

    async fn unlogged_tables(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let (call, target) = (Call::new("find unlogged tables", deadline), self.status.target());
        let databases = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
        let (databases, mut tables) = (target.connect(call).await?.rows(databases).await?, Vec::new());
        for database in databases {
            let rows = target.clone().in_database(database.text("datname")).connect(call).await?.rows(UNLOGGED_SQL).await?;
            tables.extend(rows.iter().map(|row| row.text("name").to_owned()));
        }
        Ok(tables)
    }

    async fn relations(&self, deadline: Duration) -> Result<Vec<crate::traits::Relation>, EngineError> {
        super::relations::list(self.status.target(), Call::new("list the tables", deadline)).await
    }

    async fn kill_session(&self, id: u64, deadline: Duration) -> Result<bool, EngineError> {
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
             WHERE pid = {id} AND backend_type = 'client backend' AND usename !~ '^regent(_|$)'"
        );
        Ok(!self.status.target().connect(Call::new("close a session", deadline)).await?.rows(&sql).await?.is_empty())
    }

    async fn reload_certificate(&self, deadline: Duration) -> Result<(), EngineError> {
        self.reload(&mut self.status.target().connect(Call::new("reload the certificate", deadline)).await?).await
    }

    fn socket(&self) -> PathBuf {
        self.config.run_dir.join(format!(".s.PGSQL.{}", self.config.port))
    }
}
