//! Changes the parameters of MySQL and MariaDB with `SET GLOBAL`.
//!
//! The value of a variable is always taken from the command line of the next start. So a removed parameter returns to Regent's
//! default, and a restart changes no value again.

mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;
use regent_core::configuration::is_secret_parameter;
use regent_core::server_settings::{self, variable_name};

use super::session::{Call, Session, SqlError, Target, literal};
use super::{clients, plugins};
use crate::client_rules::ClientRules;
use crate::live_config::LiveConfig;
use crate::traits::{Administration, ParameterCheck, Parameters, RunningParameter};
use crate::{Config, EngineError, Host};

/// Resizing the redo log or the buffer pool can take this long.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);
/// `ER_WRONG_TYPE_FOR_VAR`.
const WRONG_TYPE: u16 = 1232;
/// `SET GLOBAL` accepts variables with these prefixes, but fencing depends on them, or they have no effect until a restart.
const RESTART_PREFIXES: [&str; 9] =
    ["init_", "ssl", "tls_", "admin_", "replica_parallel", "slave_parallel", "proxy_protocol", "log_error_services", "wsrep_"];
/// The agent itself assigns variables with these prefixes, so a changed value is no drift.
const AGENT_PREFIXES: [&str; 11] = [
    "binlog_expire",
    "expire_logs",
    "binlog_commit_wait",
    "binlog_group_commit",
    "clone_",
    "event_scheduler",
    "gtid_",
    "init_connect",
    "innodb_buffer_pool_dump_",
    "innodb_fast_shutdown",
    "sync_",
];

const MYSQL_VARIABLES: &str = "SELECT variable_name AS name, g.variable_value AS value, p.variable_value AS persisted, \
    variable_source = 'DYNAMIC' AS assigned FROM performance_schema.global_variables g \
    JOIN performance_schema.variables_info USING (variable_name) LEFT JOIN performance_schema.persisted_variables p USING (variable_name)";
const MARIADB_VARIABLES: &str = "SELECT variable_name AS name, global_value AS value, global_value_origin = 'SQL' AS assigned \
    FROM information_schema.system_variables WHERE variable_scope <> 'SESSION ONLY'";
/// MariaDB calls no other function while it creates a view.
const DETERMINISTIC_FUNCTIONS: &str = "SELECT CONCAT(db, '.', name) AS name FROM mysql.proc WHERE db NOT IN ('mysql', 'sys') \
    AND (type = 'FUNCTION' AND is_deterministic = 'YES' OR type = 'PACKAGE BODY') ORDER BY 1 LIMIT 5";

pub(crate) struct Administrator {
    pub(crate) kind: EngineKind,
    pub(crate) live: LiveConfig,
    pub(crate) target: Target,
    /// Builds the server's command line.
    pub(crate) arguments: fn(&Config) -> Vec<String>,
}

/// The system variable that an option sets.
fn variable(option: &str) -> String {
    variable_name(option).replace("default_time_zone", "time_zone")
}

/// An option's value as SQL. `SET` accepts neither quoted numbers nor sizes such as `2G`.
fn expression(name: &str, value: &str) -> String {
    let lower = value.trim().to_ascii_lowercase();
    match server_settings::parse_size(value) {
        Some(number) => number.to_string(),
        _ if lower.parse::<f64>().is_ok_and(f64::is_finite) || lower.parse::<bool>().is_ok() => lower,
        // At startup, the flags that are not named have their defaults.
        _ if name == "optimizer_switch" && !lower.contains("default") => literal(&format!("default,{value}")),
        _ => literal(value),
    }
}

/// Runs `SET GLOBAL`, followed by `suffix`. `None` restores the server's default.
async fn set_global(
    session: &mut Session,
    call: &Call,
    name: &str,
    value: Option<&String>,
    suffix: &str,
) -> Result<(), SqlError> {
    let statement = |value: String| format!("SET GLOBAL {name} = {value}{suffix}");
    let Some(value) = value else { return session.run(call, &statement("DEFAULT".to_owned())).await };
    if is_secret_parameter(name, value) {
        return session.run_with_secret(call, &statement(literal(value))).await;
    }
    match session.run(call, &statement(expression(name, value))).await {
        // The value of a text variable may look like a number.
        Err(failed) if failed.number == WRONG_TYPE && failed.error.detail.contains(name) => {
            session.run(call, &statement(literal(value))).await
        }
        result => result,
    }
}

/// Whether the server has kept its number `before` instead of taking `wanted`. It then only warns, as MariaDB does when the buffer
/// pool cannot grow beyond its size at startup.
async fn was_ignored(
    session: &mut Session,
    call: &Call,
    name: &str,
    before: &RunningParameter,
    wanted: Option<&String>,
) -> Result<bool, SqlError> {
    let Some(wanted) = wanted.filter(|value| server_settings::parse_size(value).is_some()) else { return Ok(false) };
    let row =
        session.row(call, &format!("SELECT @@warning_count AS warnings, @@GLOBAL.{name} AS value")).await?.unwrap_or_default();
    let is_unchanged = before.value.as_deref() == Some(row.text("value"));
    Ok(row.number("warnings") > Some(0) && is_unchanged && server_settings::is_adjusted(wanted, row.text("value")))
}

impl Administrator {
    fn allows_set(&self, name: &str) -> bool {
        let is_scheduler = self.kind == EngineKind::Mariadb && name == "event_scheduler";
        server_settings::check(self.kind, name).is_ok()
            && !is_scheduler
            && !RESTART_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    }

    /// By variable name.
    async fn variables(&self, session: &mut Session, call: &Call) -> Result<BTreeMap<String, RunningParameter>, EngineError> {
        let mut variables = BTreeMap::new();
        for row in session.rows(call, if self.kind == EngineKind::Mysql { MYSQL_VARIABLES } else { MARIADB_VARIABLES }).await? {
            let name = row.text("name").to_ascii_lowercase();
            let parameter = RunningParameter {
                value: Some(row.text("value").to_owned()),
                persisted: row.optional("persisted").map(str::to_owned),
                set_at_runtime: row.flag("assigned") && !AGENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)),
                ..RunningParameter::default()
            };
            variables.insert(name, parameter);
        }
        Ok(variables)
    }
}

#[async_trait]
impl Administration for Administrator {
    async fn check(
        &self,
        host: &dyn Host,
        parameters: &Parameters,
        changed: &BTreeSet<String>,
        _rules: Option<&ClientRules>,
    ) -> Result<ParameterCheck, EngineError> {
        self.check_parameters(host, parameters, changed).await
    }

    fn set_started_with(&self, parameters: &Parameters) {
        self.live.set_started_with(parameters);
    }

    /// Ignores `overrides`, because MySQL keeps `SET PERSIST` values in its own file.
    fn configure(&self, parameters: &Parameters, _overrides: &Parameters) {
        self.live.set_parameters(parameters);
    }

    async fn reload(&self, _host: &dyn Host, changed: &BTreeSet<String>) -> Result<BTreeSet<String>, EngineError> {
        let call = Call::new("change the parameters", RELOAD_TIMEOUT);
        let mut session = self.target.connect(&call).await?;
        let (running, mut values) = (self.variables(&mut session, &call).await?, Parameters::new());
        for argument in (self.arguments)(&self.live.desired()) {
            values
                .extend(argument.trim_start_matches('-').split_once('=').map(|(name, value)| (variable(name), value.to_owned())));
        }
        let mut options = changed.clone();
        // Setting the character set resets the collation.
        if changed.contains("character_set_server") && values.contains_key("collation_server") {
            options.insert("collation_server".to_owned());
        }
        let mut unapplied = BTreeSet::new();
        for option in options {
            let name = variable(&option);
            // The default collation belongs to the server's default character set, which may not be the configured one.
            let name =
                if name == "collation_server" && !values.contains_key(&name) { "character_set_server".to_owned() } else { name };
            let is_applied = match running.get(&name).filter(|_| self.allows_set(&name)) {
                None => false,
                // `SET PERSIST` would win at a restart too.
                Some(running) if running.persisted.is_some() => true,
                Some(running) => match set_global(&mut session, &call, &name, values.get(&name), "").await {
                    Err(failed) if session.is_broken() || failed.number == 0 => return Err(failed.into()),
                    result => result.is_ok() && !was_ignored(&mut session, &call, &name, running, values.get(&name)).await?,
                },
            };
            unapplied.extend((!is_applied).then_some(option));
        }
        Ok(unapplied)
    }

    async fn running_parameters(&self, deadline: Duration) -> Result<BTreeMap<String, RunningParameter>, EngineError> {
        let call = Call::new("read the parameters", deadline);
        let mut variables = self.variables(&mut self.target.connect(&call).await?, &call).await?;
        let time_zone = variables.remove("time_zone");
        variables.extend(time_zone.map(|zone| ("default_time_zone".to_owned(), zone)));
        variables.retain(|name, variable| {
            !(variable.set_at_runtime || variable.persisted.is_some()) || server_settings::check(self.kind, name).is_ok()
        });
        Ok(variables)
    }

    async fn libraries(&self, deadline: Duration) -> Result<BTreeMap<String, bool>, EngineError> {
        let (call, started) = (Call::new("list the plugins", deadline), self.live.started());
        let loaded = plugins::loaded(self.kind, &mut self.target.connect(&call).await?, &call).await?;
        let configured = plugins::configured(started.server_settings.iter().map(|(name, value)| (name, value)));
        Ok(loaded.union(&configured).map(|name| (name.clone(), loaded.contains(name))).collect())
    }

    async fn applier_functions(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        if self.kind != EngineKind::Mariadb {
            return Ok(Vec::new());
        }
        let call = Call::new("list the stored functions", deadline);
        let rows = self.target.connect(&call).await?.rows(&call, DETERMINISTIC_FUNCTIONS).await?;
        Ok(rows.iter().map(|row| row.text("name").to_owned()).collect())
    }

    async fn kill_session(&self, id: u64, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("close a session", deadline);
        let mut session = self.target.connect(&call).await?;
        let find = format!("SELECT id FROM {} WHERE id = {id} AND {}", clients::process_list(self.kind), clients::IS_CLIENT);
        if session.row(&call, &find).await?.is_none() {
            return Ok(false);
        }
        clients::kill(self.kind, &mut session, &call, vec![id]).await.map(|()| true)
    }

    async fn reload_certificate(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("reload the certificate", deadline);
        let sql = if self.kind == EngineKind::Mysql { "ALTER INSTANCE RELOAD TLS" } else { "FLUSH LOCAL SSL" };
        let mut session = self.target.connect(&call).await?;
        let Err(error) = session.run(&call, sql).await.map_err(EngineError::from) else { return Ok(()) };
        // MySQL starts with a certificate whose root is not in `ssl_ca`, but reloads it only by force. An unusable file has another
        // message. With enforced validation, forcing would turn TLS off.
        let lenient = "SELECT 1 WHERE NOT @@tls_certificates_enforced_validation";
        if !error.detail.contains("Invalid certificates") || session.row(&call, lenient).await?.is_none() {
            return Err(error);
        }
        Ok(session.run(&call, &format!("{sql} NO ROLLBACK ON ERROR")).await?)
    }

    fn socket(&self) -> PathBuf {
        self.live.desired().run_dir.join(format!("{}.sock", self.kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_values_become_numbers_or_quoted_text() {
        let values = ["2G", "1mb", "-1", "0.5", "TRUE", "ON", "+01:00", "1; DROP", "inf"].map(|value| expression("x", value));
        assert_eq!(values, ["2147483648", "1048576", "-1", "0.5", "true", "'ON'", "'+01:00'", "'1; DROP'", "'inf'"]);
    }
}
