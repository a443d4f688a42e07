//! Loads the user's `pg_hba.conf` and `pg_ident.conf` rules into the running server.
//!
//! ```text
//!   read, validate ([`crate::client_rules`]) ─► pg_hba.conf ─► server finds errors? ── no ─► reload; blocked clients stay blocked ([`hba`])
//!                                                               └ yes: restore the old text; a server loads no invalid file
//! ```
//!
//! The server always starts without the user's rules: invalid rules prevent a start, and their validity can change with its
//! settings.

use std::time::Duration;

use regent_supervisor::protocol::FileContent;
use tokio::sync::MutexGuard;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;

use super::Postgres;
use super::hba::{self, Clients, PreviousAccess};
use super::session::Call;
use crate::client_rules::{ClientRules, TextSource};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::replication_tls;

/// The timeout for the first load of the rules. It is short, because a promotion may be waiting right after a start.
const FIRST_LOAD_TIMEOUT: Duration = Duration::from_secs(3);

/// The errors in `pg_hba.conf` and `pg_ident.conf`. A rule that merely cannot match is ignored, because the others still load.
const ERRORS_SQL: &str = "\
    SELECT line_number::text AS line, error, 'rule' AS kind FROM pg_hba_file_rules \
    WHERE error IS NOT NULL AND error NOT LIKE '%record cannot match because%' \
    UNION ALL SELECT line_number::text, error, 'map' FROM pg_ident_file_mappings WHERE error IS NOT NULL LIMIT 3";

/// The status of the client authentication rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientRulesStatus {
    /// A fingerprint, equal on members with the same rules. Empty if any client with a password is admitted.
    pub print: String,
    /// Why the configured rules are not in effect.
    pub trouble: Option<EngineError>,
}

/// The custom rules in the server's files, and the attempts to load new ones.
#[derive(Debug, Default)]
pub(super) struct ClientRulesState {
    /// The number of the server start to which `loaded` and `rejected` apply.
    start_count: u64,
    loaded: Option<ClientRules>,
    /// Rules that the server rejected, with the reason.
    rejected: Option<(ClientRules, String)>,
    /// New rules from the last poll. They are loaded only if the next poll finds the same, as the file may be half written.
    pending_rules: Option<ClientRules>,
    /// At least one poll has completed.
    has_polled: bool,
    last_valid: Option<ClientRules>,
    /// The server started without custom rules, so it admits any client with a password until valid rules are loaded.
    uses_default_rule: bool,
}

impl ClientRulesState {
    /// Whether the rules in the server's files are known. A restarted agent must first read them.
    pub(super) fn is_known(&self, config: &Config) -> bool {
        self.has_polled || config.client_rules.is_none()
    }

    /// The current `pg_hba.conf`, with the given TLS requirement for members.
    pub(super) fn hba_file(&self, config: &Config, require_tls: bool) -> FileContent {
        let clients = match &self.loaded {
            Some(rules) => Clients::Custom(rules),
            None if config.client_rules.is_some() && !self.uses_default_rule => Clients::Denied,
            None => Clients::ByPassword,
        };
        hba::hba_file(require_tls, clients)
    }
}

impl Postgres {
    /// Locks the rules' state, and resets it if the server has restarted.
    pub(super) async fn lock_hba(&self, call: &Call) -> Result<MutexGuard<'_, ClientRulesState>, EngineError> {
        let Ok(mut state) = timeout_at(call.deadline, self.hba.lock()).await else {
            return Err(call.error(Fault::Timeout, "an earlier call is still changing client access"));
        };
        let start = self.state().start_count;
        if state.start_count != start {
            *state = ClientRulesState { start_count: start, last_valid: state.last_valid.take(), ..ClientRulesState::default() };
        }
        Ok(state)
    }

    /// Loads the client rules into a server that has just started.
    pub(super) async fn init_client_rules(&self, host: &dyn Host) {
        if let Err(error) = self.sync_client_rules(host, Call::new("load the client rules", FIRST_LOAD_TIMEOUT)).await {
            tracing::warn!(%error, "clients are admitted once the client rules are loaded");
        }
    }

    pub(super) async fn sync_client_rules(&self, host: &dyn Host, call: Call) -> Result<ClientRulesStatus, EngineError> {
        if self.state().pending_reset.is_some() && self.live.desired().client_rules.is_some() {
            // A password reset is pending. `pg_hba.conf` must keep its `trust` rule for the agent until the next promotion sets
            // the agent's password.
            return Err(call.error(Fault::Refused, "the agent's account has no password yet"));
        }
        let Some(source) = self.live.desired().client_rules.clone() else {
            return self.restore_default_rule(host, call).await.map(|()| ClientRulesStatus::default());
        };
        let is_inline = matches!((&source.rules, &source.maps), (TextSource::Text(_), None | Some(TextSource::Text(_))));
        let configured = match timeout_at(call.deadline, spawn_blocking(move || source.read())).await {
            Ok(Ok(configured)) => configured,
            _ => Err("reading the client rules timed out".to_owned()),
        };
        let mut state = self.lock_hba(&call).await?;
        if !state.has_polled && state.start_count == 0 {
            self.read_active_rules(&mut state, call).await?;
        }
        // Unlike a file, inline text cannot be half written, so it needs no second poll.
        if is_inline {
            state.pending_rules = configured.clone().ok();
        }
        let reason = match configured {
            Ok(desired) => self.update_rules(host, &mut state, desired, call).await?,
            Err(reason) => Some(reason),
        };
        let has_no_rules = reason.is_some() && state.loaded.is_none();
        if let Some(last_valid) = state.last_valid.clone().filter(|_| has_no_rules) {
            // Fall back to the last valid rules, so that a server restart does not lock out all clients.
            self.load_rules(host, &mut state, last_valid, call).await?;
        }
        state.has_polled = true;
        let (fingerprint, effect) = match &state.loaded {
            Some(rules) => (rules.fingerprint(), "the previous rules stay in force"),
            None if state.uses_default_rule => {
                (String::new(), "any client with a password is admitted until the server restarts")
            }
            None => ("nobody".to_owned(), "only Regent can connect"),
        };
        Ok(ClientRulesStatus {
            print: fingerprint,
            trouble: reason.map(|reason| call.error(Fault::Rules, format!("{reason}; {effect}"))),
        })
    }

    /// Admits any client with a password again, once the custom rules have been removed.
    async fn restore_default_rule(&self, host: &dyn Host, call: Call) -> Result<(), EngineError> {
        let mut state = self.lock_hba(&call).await?;
        if !state.has_polled && state.start_count == 0 {
            self.read_active_rules(&mut state, call).await?;
        }
        if state.loaded.is_some() || (!state.uses_default_rule && self.live.started().client_rules.is_some()) {
            let file = hba::hba_file(self.config.wire.requires_tls() == Some(true), Clients::ByPassword);
            write(host, vec![file], call).await?;
            self.reload(&mut self.control.lock(call).await?).await?;
            self.control.target().wait_for_postmaster(&call).await?;
        }
        *state =
            ClientRulesState { start_count: state.start_count, has_polled: true, uses_default_rule: true, ..Default::default() };
        Ok(())
    }

    /// Reads the rules of a server that was running before this agent started. They stay in effect until valid ones replace them.
    async fn read_active_rules(&self, state: &mut ClientRulesState, call: Call) -> Result<(), EngineError> {
        let (rules, maps) = (hba::HBA_FILE, hba::IDENT_FILE);
        let sql = format!("SELECT pg_read_file('{rules}') AS rules, pg_read_file('{maps}', 0, 1048576, true) AS maps");
        let row = self.status.lock(call).await?.row(&sql).await?;
        match hba::previous_access(row.text("rules")) {
            // Ignore an invalid file: the previous agent exited before it had validated it.
            Some(PreviousAccess::Custom(_)) if self.rule_errors(call).await?.is_some() => {}
            Some(PreviousAccess::Custom(rules)) => {
                // Reload, in case the previous agent wrote the file but exited before it reloaded the server.
                self.reload(&mut self.control.lock(call).await?).await?;
                state.loaded = Some(ClientRules { rules, maps: row.text("maps").to_owned() });
                state.last_valid.clone_from(&state.loaded);
            }
            Some(PreviousAccess::ByPassword) => state.uses_default_rule = true,
            None => {}
        }
        Ok(())
    }

    /// Loads `desired` if it is new. Loaded rules are replaced only once two polls in a row have read the same new rules. Returns
    /// the reason if the server rejects them.
    async fn update_rules(
        &self,
        host: &dyn Host,
        state: &mut ClientRulesState,
        desired: ClientRules,
        call: Call,
    ) -> Result<Option<String>, EngineError> {
        if state.loaded.as_ref() == Some(&desired) {
            (state.pending_rules, state.rejected) = (None, None);
            return Ok(None);
        }
        if let Some((_, reason)) = state.rejected.as_ref().filter(|(rejected, _)| *rejected == desired) {
            return Ok(Some(reason.clone()));
        }
        if state.loaded.is_some() && state.pending_rules.as_ref() != Some(&desired) {
            state.pending_rules = Some(desired);
            return Ok(None);
        }
        let reason = self.load_rules(host, state, desired.clone(), call).await?;
        state.rejected = reason.clone().map(|reason| (desired, reason));
        Ok(reason)
    }

    /// Writes the rules to the server's files and reloads them. If the server finds errors in the rules, restores the previous
    /// files and returns the errors.
    async fn load_rules(
        &self,
        host: &dyn Host,
        state: &mut ClientRulesState,
        rules: ClientRules,
        call: Call,
    ) -> Result<Option<String>, EngineError> {
        let require_tls = self.config.wire.requires_tls() == Some(true);
        let gate = format!("SELECT (pg_stat_file('{}', true)).size::text AS size", hba::GATE_FILE);
        let has_gate = self.status.lock(call).await?.row(&gate).await?.optional("size").is_some();
        // Create the included file that blocks clients if it is missing, as on a server that an older agent started.
        let mut files = if has_gate { Vec::new() } else { vec![hba::blocked_custom_rules_file()] };
        files.extend([hba::ident_file(&rules), hba::hba_file(require_tls, Clients::Custom(&rules))]);
        write(host, files, call).await?;
        let errors = self.rule_errors(call).await;
        if !matches!(errors, Ok(None)) {
            let previous = state.loaded.clone().unwrap_or_default();
            write(host, vec![hba::ident_file(&previous), state.hba_file(&self.live.desired(), require_tls)], call).await?;
            return errors;
        }
        let mut session = self.control.lock(call).await?;
        let keyword_sql = format!("SELECT pg_read_file('{}', 0, 64, true) AS word", hba::CLIENTS_FILE);
        let open = session.row(&keyword_sql).await?.text("word").trim() == hba::ALL_DATABASES;
        self.set_client_access(&mut session, open).await?;
        self.control.target().wait_for_postmaster(&call).await?;
        tracing::info!(print = rules.fingerprint(), "the custom client rules are in force");
        state.last_valid = Some(rules.clone());
        state.loaded = Some(rules);
        Ok(None)
    }

    async fn rule_errors(&self, call: Call) -> Result<Option<String>, EngineError> {
        let config = self.live.desired();
        let source = config.client_rules.as_ref();
        let rows = self.status.lock(call).await?.rows(ERRORS_SQL).await?;
        let errors = rows.iter().map(|row| {
            let (is_map, line) = (row.text("kind") == "map", row.parse::<usize>("line").unwrap_or_default());
            let origin = source.map(|source| if is_map { source.maps_name() } else { source.rules.name("client_rules") });
            let line = if is_map { line } else { line.saturating_sub(hba::header_lines()) };
            format!("{}: line {line}: {}", origin.unwrap_or_default(), row.text("error"))
        });
        let errors: Vec<String> = errors.collect();
        Ok((!errors.is_empty()).then(|| errors.join("; ")))
    }
}

async fn write(host: &dyn Host, files: Vec<FileContent>, call: Call) -> Result<(), EngineError> {
    replication_tls::write(host, files).await.map_err(|error| EngineError { doing: call.action, ..error })
}
