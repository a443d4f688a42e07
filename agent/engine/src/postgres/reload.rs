//! Reloads the server's configuration.
//!
//! One misspelt name in a user's file makes the server ignore the whole reload, including the upstream and the sync rule. In that
//! case the values last read from that file stay in force until the next start.

use std::path::Path;

use super::session::{Lease, literal};
use super::{Postgres, settings};
use crate::error::EngineError;

/// The first thing for which the server would take nothing. What it only cannot apply, or not now, keeps nothing else from counting.
const WRONG: &str = "SELECT sourcefile AS file, sourceline::text AS line, error FROM pg_file_settings \
     WHERE error <> 'setting could not be applied' AND sourcefile IS NOT NULL LIMIT 1";

/// What counts of the user's files.
const LOADED: &str = "SELECT name, setting FROM pg_settings WHERE sourcefile !~ '/(regent[^/]*|postgresql[.]auto)[.]conf$'";

/// The rest, as it is written there now. A session does not see what the files say where it has a value of its own, as ours has
/// of `timezone` and `statement_timeout`; nor names that only applications know, or libraries that it has not loaded.
const HIDDEN: &str = "SELECT f.name, f.setting FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name) \
     WHERE f.error IS NULL AND f.sourcefile !~ '/(regent[^/]*|postgresql[.]auto)[.]conf$' \
     AND (s.name IS NULL OR s.source IN ('global', 'database', 'user', 'database user', 'client', 'session')) ORDER BY f.seqno";

/// Writes a file of settings beside the running server; neither durable nor atomic ([`settings`] tells why that is enough).
pub(super) async fn write(session: &mut Lease<'_>, path: &Path, lines: &[String]) -> Result<(), EngineError> {
    let rows: Vec<String> = lines.iter().map(|line| literal(line)).collect();
    let path = literal(&path.display().to_string());
    session.run(&format!("COPY (SELECT unnest(ARRAY[{}]::text[])) TO {path}", rows.join(", "))).await
}

// === impl Postgres ===

impl Postgres {
    /// Asks for it; a barrier tells when the postmaster has done it.
    pub(super) async fn reload(&self, session: &mut Lease<'_>) -> Result<(), EngineError> {
        let rows = session.rows(&format!("{WRONG}; SELECT pg_reload_conf()")).await?;
        let Some(wrong) = rows.iter().find(|row| row.optional("error").is_some()) else { return Ok(()) };
        let (file, line, error) = (wrong.text("file"), wrong.text("line"), wrong.text("error"));
        tracing::error!(
            file,
            line,
            error,
            "the server's configuration file is invalid: the previous values stay in force until the next start"
        );
        let loaded = session.rows(&format!("{LOADED}; {HIDDEN}")).await?;
        let loaded = loaded.iter().map(|row| settings::setting(row.text("name"), row.text("setting")));
        write(session, &settings::main_file(&self.config), &settings::main_lines(loaded)).await?;
        session.run("SELECT pg_reload_conf()").await
    }
}
