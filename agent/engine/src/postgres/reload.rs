//! Reloads the server's configuration.
//!
//! One misspelt name in a user's file makes the server ignore the whole reload, including `primary_conninfo` and
//! `synchronous_standby_names`. The agent then reloads without that file, keeping the values last read from it until the next
//! start.

use std::path::Path;

use super::session::{SessionGuard, literal};
use super::{Postgres, settings};
use crate::error::EngineError;

/// The first error that makes the server ignore a reload. It skips "setting could not be applied", because the server still
/// reloads all other parameters after that error.
const FIRST_ERROR: &str = "SELECT sourcefile AS file, sourceline::text AS line, error FROM pg_file_settings \
     WHERE error <> 'setting could not be applied' AND sourcefile IS NOT NULL LIMIT 1";

/// The effective values from the user's files.
const LOADED_SETTINGS_SQL: &str =
    "SELECT name, setting FROM pg_settings WHERE sourcefile !~ '/(regent[^/]*|postgresql[.]auto)[.]conf$'";

/// The user's values that `pg_settings` does not show, read from the files: custom parameters, those of unloaded libraries, and
/// those that this session overrides, such as `timezone` and `statement_timeout`.
const HIDDEN_SETTINGS_SQL: &str = "SELECT f.name, f.setting FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name) \
     WHERE f.error IS NULL AND f.sourcefile !~ '/(regent[^/]*|postgresql[.]auto)[.]conf$' \
     AND (s.name IS NULL OR s.source IN ('global', 'database', 'user', 'database user', 'client', 'session')) ORDER BY f.seqno";

/// Writes a configuration file through the running server. The write is neither durable nor atomic: see [`settings`].
pub(super) async fn write(session: &mut SessionGuard<'_>, path: &Path, lines: &[String]) -> Result<(), EngineError> {
    let rows: Vec<String> = lines.iter().map(|line| literal(line)).collect();
    let path = literal(&path.display().to_string());
    session.run(&format!("COPY (SELECT unnest(ARRAY[{}]::text[])) TO {path}", rows.join(", "))).await
}

impl Postgres {
    /// Requests a reload, without waiting until the postmaster has done it.
    pub(super) async fn reload(&self, session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
        let rows = session.rows(&format!("{FIRST_ERROR}; SELECT pg_reload_conf()")).await?;
        let Some(invalid) = rows.iter().find(|row| row.optional("error").is_some()) else { return Ok(()) };
        let (file, line, error) = (invalid.text("file"), invalid.text("line"), invalid.text("error"));
        tracing::error!(
            file,
            line,
            error,
            "the server's configuration file is invalid: the previous values stay in force until the next start"
        );
        let loaded = session.rows(&format!("{LOADED_SETTINGS_SQL}; {HIDDEN_SETTINGS_SQL}")).await?;
        let loaded = loaded.iter().map(|row| settings::config_line(row.text("name"), row.text("setting")));
        write(session, &settings::main_file(&self.config), &settings::main_lines(loaded)).await?;
        session.run("SELECT pg_reload_conf()").await
    }
}
