//! Keeps `ALTER DATABASE … SET`, which the owner of a database may run, from affecting Regent's sessions.

use super::SessionGuard;
use crate::error::EngineError;

/// Resets each parameter set by `ALTER DATABASE` to its built-in default. `default_text_search_config` stays, because only users'
/// code reads it.
///
/// The `EXISTS` clause avoids the costly scan of `pg_settings` if the database has no such parameters, as is usual.
pub(super) const RESET_SETTINGS_SQL: &str = "SELECT set_config(name, boot_val, false) FROM pg_settings \
    WHERE source = 'database' AND context = 'user' AND name <> 'default_text_search_config' AND EXISTS (SELECT FROM pg_db_role_setting \
    JOIN pg_database d ON d.oid = setdatabase WHERE setrole = 0 AND datname = current_database())";

const DEFAULT_VALUES_SQL: &str = "SELECT name, CASE name WHEN 'client_encoding' THEN getdatabaseencoding()::text ELSE boot_val END AS value \
    FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) assigned \
    JOIN pg_settings ON name = split_part(assigned, '=', 1) WHERE setrole = 0 AND datname = current_database() \
    AND context = 'user' AND name <> 'default_text_search_config' AND boot_val IS NOT NULL";

/// `PGOPTIONS` for every client program. Parameters such as `search_path` are not listed, because `pg_dump` and the scripts that
/// it writes set those themselves.
pub(crate) const TOOL_OPTIONS: &str = "-c role=none -c statement_timeout=0 -c lock_timeout=0 -c local_preload_libraries= \
    -c idle_in_transaction_session_timeout=0 -c default_transaction_read_only=off -c array_nulls=on \
    -c transform_null_equals=off -c quote_all_identifiers=off";

impl SessionGuard<'_> {
    /// The `PGOPTIONS` that do the same as [`RESET_SETTINGS_SQL`] for a client program in this session's database.
    pub(crate) async fn default_options(&mut self) -> Result<String, EngineError> {
        let rows = self.rows(DEFAULT_VALUES_SQL).await?;
        Ok(rows.iter().map(|row| format!("-c {}={} ", row.text("name"), row.text("value").replace(' ', "\\ "))).collect())
    }
}
