//! Validates the parameters of MySQL and MariaDB: first as startup options, then against the running server.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::EngineKind;
use regent_core::server_settings::{is_applied, only_sets_session};

use super::{Administrator, expression, set_global, variable};
use crate::mysql_family::external_files::relocates_data;
use crate::mysql_family::plugins;
use crate::mysql_family::session::{Call, Session};
use crate::traits::{ParameterCheck, Parameters, RunningParameter};
use crate::{EngineError, Host, server_check, verify};

/// `SET` validates all its assignments before it applies any. This last one always fails, so the statement is a dry run.
const FAILING_ASSIGNMENT: &str = ", GLOBAL sync_binlog = 'dry run'";
/// The errors for a wrong value, character set, collation, storage engine, time zone and locale.
const BAD_VALUE: [u16; 7] = [1231, 1232, 1115, 1273, 1286, 1298, 1649];
/// `INSTALL PLUGIN` is recorded in the data, which the trial does not see. These are assumed while the server is down.
const COMMON_PLUGINS: [&str; 9] = [
    "audit_log",
    "clone",
    "connection_control",
    "cracklib",
    "password_reuse",
    "query_response_time",
    "server_audit",
    "simple_password",
    "validate_password",
];
/// The endings of the variables that size a buffer in memory.
const BUFFER_SUFFIXES: [&str; 3] = ["buffer_size", "buffer_pool_size", "query_cache_size"];
const LOADED_PLUGINS: &str = "SELECT LOWER(plugin_name) FROM information_schema.plugins WHERE plugin_library IS NOT NULL";

impl Administrator {
    pub(super) async fn check_parameters(
        &self,
        host: &dyn Host,
        parameters: &Parameters,
        changed: &BTreeSet<String>,
    ) -> Result<ParameterCheck, EngineError> {
        let call = Call::new(server_check::ACTION, server_check::SQL_TIMEOUT);
        let mut session = self.target.connect(&call).await.ok();
        let (mut running, mut loaded) = (BTreeMap::new(), BTreeSet::new());
        let mut plugins = Vec::from(COMMON_PLUGINS.map(str::to_owned));
        if let Some(session) = &mut session {
            (running, loaded) = (self.variables(session, &call).await?, plugins::loaded(self.kind, session, &call).await?);
            plugins.extend(session.rows(&call, LOADED_PLUGINS).await?.iter().map(|row| row.first().to_owned()));
        }
        let mut options = Vec::new();
        for (name, value) in parameters.iter().filter(|(name, value)| is_applied(self.kind, name, value) && !relocates_data(name))
        {
            let is_plugin = name.contains('.') || plugins.iter().any(|plugin| name.starts_with(plugin));
            let is_provided = self.kind == EngineKind::Mysql && plugins::provides(parameters.iter(), name);
            // The variables of a library that waits for a restart cannot be checked yet.
            let is_pending = is_provided && !plugins::configured(parameters.iter()).is_subset(&loaded);
            let is_loose = is_pending || (is_plugin || is_provided) && (running.is_empty() || running.contains_key(name));
            let prefix = if is_loose || self.is_components(name) { "loose-" } else { "" };
            let values = plugins::split_values(name, server_check::argument(name, value));
            options.extend(values.into_iter().map(|value| format!("--{prefix}{name}={value}")));
        }
        let output = server_check::run(host, self.kind, options.into_iter(), Vec::new()).await?;
        let mut check = parse(&output, changed);
        for name in changed.iter().filter(|name| BUFFER_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))) {
            let bytes: u64 = parameters.get(name).and_then(|value| expression(name, value).parse().ok()).unwrap_or(0);
            check.require_memory(name, bytes >> 20, &output);
        }
        if let Some(session) = session.as_mut().filter(|_| check.errors.is_empty()) {
            for option in changed {
                self.try_set(session, (option, parameters.get(option)), &running, &mut check).await?;
            }
        }
        Ok(check)
    }

    fn is_components(&self, option: &str) -> bool {
        self.kind == EngineKind::Mysql && variable(option) == plugins::COMPONENTS
    }

    /// The next start uninstalls what `list` omits. That must not come as a surprise for a component that was never listed.
    async fn unlisted_components(&self, session: &mut Session, list: &str) -> Result<Option<String>, EngineError> {
        let (call, started) = (Call::new(server_check::ACTION, server_check::SQL_TIMEOUT), self.live.started());
        let mut known = plugins::configured(started.server_settings.iter().map(|(name, value)| (name, value)));
        known.extend(plugins::libraries(list));
        let unlisted =
            Vec::from_iter(plugins::installed_components(session, &call).await?.difference(&known).cloned()).join(", ");
        Ok((!unlisted.is_empty()).then(|| format!("components: {unlisted} would be uninstalled: add it to the list")))
    }

    /// Returns the error of SQL that would end every new session, including those of replicas.
    async fn try_init_sql(&self, name: &str, sql: &str) -> Result<Option<String>, EngineError> {
        let call = Call::new(server_check::ACTION, server_check::SQL_TIMEOUT);
        // `init_connect` runs without privileges. But its current value may be what keeps such accounts out.
        let mut session = match self.target.for_user(verify::ACCOUNT, self.target.password()).without_setup().connect(&call).await
        {
            Ok(session) if name == "init_connect" => session,
            _ => self.target.connect(&call).await?,
        };
        match session.run(&call, sql).await {
            Err(failed) if failed.number == 0 => Err(failed.into()),
            result => Ok(result.err().map(|failed| failed.error.detail)),
        }
    }

    /// Records whether the running server would accept the value.
    async fn try_set(
        &self,
        session: &mut Session,
        (option, value): (&str, Option<&String>),
        running: &BTreeMap<String, RunningParameter>,
        check: &mut ParameterCheck,
    ) -> Result<(), EngineError> {
        let name = variable(option);
        if let Some(list) = value.filter(|_| self.is_components(option)) {
            check.errors.extend(self.unlisted_components(session, list).await?);
        } else if !running.contains_key(&name) {
            // MariaDB accepts a truncated name, which is more likely a typo.
            let full = running.keys().find(|full| full.strip_prefix(&name).is_some_and(|rest| !rest.starts_with('_')));
            check.errors.extend(value.and(full).map(|full| format!("'{option}' is incomplete: write '{full}'")));
        } else if let Some(sql) = value.filter(|sql| name.starts_with("init_") && !sql.is_empty() && only_sets_session(sql)) {
            check.errors.extend(self.try_init_sql(&name, sql).await?.map(|error| format!("{option}: {error}")));
        } else if self.allows_set(&name) {
            let call = Call::new(server_check::ACTION, server_check::SQL_TIMEOUT);
            match set_global(session, &call, &name, value, FAILING_ASSIGNMENT).await {
                Err(failed) if failed.number == 0 => return Err(failed.into()),
                Err(failed) if failed.error.detail.contains("'sync_binlog'") => drop(check.reloadable.insert(option.to_owned())),
                Err(failed) if BAD_VALUE.contains(&failed.number) && value.is_some() => {
                    check.errors.push(format!("{option}: {}", failed.error.detail))
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn parse(output: &str, changed: &BTreeSet<String>) -> ParameterCheck {
    let mut check = ParameterCheck::default();
    for line in output.lines() {
        let message = ["] ", "mysqld: ", "mariadbd: ", "Buffered warning: "]
            .iter()
            .fold(line, |rest, prefix| rest.rsplit(prefix).next().unwrap_or(rest));
        if line.contains("[ERROR]") {
            // The later errors are consequences of the first.
            check.errors.extend((check.errors.is_empty() && message != "Aborting").then(|| message.to_owned()));
        } else if message.starts_with("option '") && !is_rounded(message) {
            check.add_warning(message.trim_end_matches(" Set to OFF."), changed);
        }
    }
    if check.errors.is_empty() && !output.trim_end().ends_with("server exit code 0") {
        check.errors.push(output.lines().find(|line| !line.contains('[')).unwrap_or(output).to_owned());
    }
    check
}

/// Whether "value 1025 adjusted to 1024" only rounds to the variable's block size.
fn is_rounded(message: &str) -> bool {
    let numbers: Vec<u64> = message.split([' ', '.']).filter_map(|word| word.parse().ok()).collect();
    matches!(numbers[..], [given, used] if given.abs_diff(used) <= given / 20)
}
