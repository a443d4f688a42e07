//! Validates PostgreSQL's parameters and client rules with a trial start that has no data.

use std::collections::BTreeSet;

use regent_core::{EngineKind, server_settings};

use crate::client_rules::ClientRules;
use crate::postgres::session::{Call, SessionGuard, literal};
use crate::postgres::{Postgres, settings};
use crate::traits::{ParameterCheck, Parameters};
use crate::{EngineError, Host, server_check};

const LIBRARY_LISTS: [&str; 3] = ["shared_preload_libraries", "session_preload_libraries", "local_preload_libraries"];
/// Linux limits one environment variable to 128 KiB. The running server still validates longer rules when it loads them.
const RULES_MAX: usize = 120 << 10;
/// These errors end a successful trial. The second one is from version 14, which cannot compute its memory size.
const EXPECTED_ERRORS: [&str; 2] = ["required WAL directory", "\"shared_memory_size\""];
/// The prefixes under which this server's extensions have, or may get, parameters.
const EXTENSIONS: &str = "SELECT lower(split_part(name, '.', 1)) AS name FROM pg_settings WHERE name LIKE '%.%' \
    UNION SELECT regexp_replace(file, '^(lib)?(.*)[.]so$', '\\2') FROM pg_config, pg_ls_dir(setting, true, false) file WHERE name = 'PKGLIBDIR'";
/// These name database objects.
const OBJECT_NAMES: [&str; 4] =
    ["default_table_access_method", "default_tablespace", "default_text_search_config", "temp_tablespaces"];
const DATABASES: &str = "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY datistemplate";
/// With more databases, an object that is in none of these is accepted.
const DATABASES_MAX: usize = 20;

impl Postgres {
    pub(super) async fn check_parameters(
        &self,
        host: &dyn Host,
        parameters: &Parameters,
        changed: &BTreeSet<String>,
        rules: Option<&ClientRules>,
    ) -> Result<ParameterCheck, EngineError> {
        let texts = rules.into_iter().flat_map(|rules| [("CLIENT_RULES", &rules.rules), ("CLIENT_MAPS", &rules.maps)]);
        let env = texts.filter(|(_, text)| text.len() < RULES_MAX).map(|(name, text)| (name.to_owned(), text.clone())).collect();
        let output = server_check::run(host, EngineKind::Postgres, options(parameters).into_iter(), env).await?;
        let mut check = parse(&output, changed);
        let sizes: Vec<&str> =
            changed.iter().map(String::as_str).filter(|name| name.ends_with("_buffers") || name.starts_with("max_")).collect();
        if let Some(needed_mb) = server_check::figure(&output, "shared_mb").filter(|_| !sizes.is_empty()) {
            check.require_memory(&sizes.join(", "), needed_mb, &output);
        }
        let call = Call::new(server_check::ACTION, server_check::SQL_TIMEOUT);
        if !changed.is_empty()
            && let Ok(mut session) = self.status.target().connect(call).await
        {
            let fixed = "SELECT lower(name) AS name FROM pg_settings WHERE context = 'postmaster' OR source = 'command line'";
            let fixed = session.rows(fixed).await?;
            check.reloadable = changed.iter().filter(|name| fixed.iter().all(|row| row.text("name") != *name)).cloned().collect();
            let extensions = session.rows(EXTENSIONS).await?;
            let is_known = |prefix: &str| extensions.iter().any(|row| row.text("name") == prefix);
            let is_of_extension = |name: &&String| name.split_once('.').is_some_and(|(prefix, _)| is_known(prefix));
            check.unlisted = changed.iter().filter(is_of_extension).cloned().collect();
            if check.errors.is_empty() {
                check.errors = self.wrong_names(&mut session, parameters, changed, call).await?;
            }
        }
        Ok(check)
    }

    /// What only the running server can refuse: a missing object, and a parameter that a loaded extension does not have.
    async fn wrong_names(
        &self,
        session: &mut SessionGuard<'_>,
        parameters: &Parameters,
        changed: &BTreeSet<String>,
        call: Call,
    ) -> Result<Vec<String>, EngineError> {
        let mut errors = Vec::new();
        for (name, value) in parameters.iter().filter(|(name, _)| changed.contains(*name)) {
            if OBJECT_NAMES.contains(&name.as_str()) {
                errors.extend(self.missing_object(session, (name, value), call).await?);
            }
            // Other libraries, or other versions of them, may bring the parameter.
            if name.contains('.')
                && !changed.contains(LIBRARY_LISTS[0])
                && !session.rows(&misspelling_sql(name)).await?.is_empty()
            {
                errors.push(format!("{name}: the extension has no such parameter"));
            }
        }
        Ok(errors)
    }

    /// The server's error if no database has the object that a parameter names. It checks that only in a session.
    async fn missing_object(
        &self,
        session: &mut SessionGuard<'_>,
        (name, value): (&str, &str),
        call: Call,
    ) -> Result<Option<String>, EngineError> {
        let (sql, mut refusal) = (format!("SELECT set_config({}, {}, true)", literal(name), literal(value)), None);
        let databases = session.rows(DATABASES).await?;
        for database in databases.iter().take(DATABASES_MAX) {
            let target = self.status.target().clone().in_database(database.text("datname"));
            match target.connect(call).await?.run(&sql).await {
                Err(error) if matches!(error.sqlstate(), Some("22023" | "42704")) => {
                    refusal = Some(format!("{name}: {}", error.detail))
                }
                accepted => return accepted.map(|()| None),
            }
        }
        Ok(refusal.filter(|_| databases.len() <= DATABASES_MAX))
    }
}

/// Finds a row if a loaded extension has other parameters with the prefix of `name`, but not that one. The server refuses it
/// itself only if the extension has reserved its prefix, which pg_cron has not.
fn misspelling_sql(name: &str) -> String {
    format!(
        "SELECT name FROM pg_settings WHERE name LIKE '%.%' AND lower(split_part(name, '.', 1)) = split_part({0}, '.', 1) \
         AND current_setting({0}, true) IS NULL LIMIT 1",
        literal(name)
    )
}

fn options(parameters: &Parameters) -> Vec<String> {
    let mut parameters = parameters.clone();
    parameters.retain(|name, _| server_settings::check(EngineKind::Postgres, name).is_ok());
    // A missing session library would fail every login, so the trial loads those at startup too.
    let [shared, session, local] = LIBRARY_LISTS.map(|name| parameters.get(name).map_or("", |list| list.trim()));
    let plugins =
        local.split_terminator(',').map(|name| format!("$libdir/plugins/{}", name.trim().trim_start_matches("$libdir/plugins/")));
    let libraries: Vec<String> =
        [shared, session].map(str::to_owned).into_iter().filter(|list| !list.is_empty()).chain(plugins).collect();
    parameters.insert(LIBRARY_LISTS[0].to_owned(), libraries.join(","));
    parameters.insert("superuser_reserved_connections".to_owned(), settings::RESERVED_CONNECTIONS.to_string());
    parameters
        .iter()
        .flat_map(|(name, value)| ["-c".to_owned(), format!("{name}={}", server_check::argument(name, value))])
        .collect()
}

/// Splits the server's output into (severity, message). A message includes its detail, hint and line number.
fn messages(output: &str) -> Vec<(&str, String)> {
    let mut messages: Vec<(&str, String)> = Vec::new();
    for line in output.lines() {
        let Some((prefix, text)) = line.split_once(":  ") else {
            messages.extend(line.strip_prefix("postgres: ").map(|text| ("FATAL", text.to_owned())));
            continue;
        };
        match (prefix.rsplit(' ').next().unwrap_or_default(), messages.last_mut()) {
            ("DETAIL" | "HINT", Some((_, message))) => *message = format!("{}. {text}", message.trim_end_matches('.')),
            ("CONTEXT", Some((severity, message))) if let Some((line, file)) = text.split_once(" of configuration file ") => {
                let key = if file.contains("pg_ident") { "client_maps" } else { "client_rules" };
                (*severity, *message) = ("FATAL", format!("{key}: {line}: {message}"));
            }
            (severity, _) => messages.push((severity, text.to_owned())),
        }
    }
    messages
}

fn parse(output: &str, changed: &BTreeSet<String>) -> ParameterCheck {
    let mut check = ParameterCheck::default();
    for (severity, message) in messages(output) {
        match severity {
            _ if EXPECTED_ERRORS.iter().any(|expected| message.contains(expected)) => return check,
            // The member's server gets its certificate after it has started.
            _ if message.contains("record cannot match because") => {}
            "FATAL" if message.ends_with("pg_hba.conf") && !check.errors.is_empty() => {}
            "FATAL" if message.starts_with("could not access file") => {
                check.errors.push(format!("a preload library is missing: {message}"))
            }
            "FATAL" | "PANIC" => check.errors.push(message),
            "WARNING" => check.add_warning(&message, changed),
            _ => {}
        }
    }
    if check.errors.is_empty() && !output.trim_end().ends_with("server exit code 0") {
        check.errors.push(format!("a trial start failed: {}", output.trim()));
    }
    check
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extension_warning_refuses_only_a_changed_parameter() {
        let output = "WARNING:  invalid configuration parameter name \"cron.hots\", removing it\n\
            FATAL:  required WAL directory \"pg_wal\" does not exist\nserver exit code 1\n";
        assert_eq!(parse(output, &["cron.hots".to_owned()].into()).errors.len(), 1);
        assert!(parse(output, &["work_mem".to_owned()].into()).errors.is_empty());
    }

    #[test]
    fn trial_that_ends_without_a_known_message_is_a_failure() {
        assert_eq!(parse("Segmentation fault\nserver exit code 139\n", &BTreeSet::new()).errors.len(), 1);
    }
}
