//! Loads custom client rules into the running server.
//!
//! ```text
//!   read and checked ([`crate::client_rules`]) ─► pg_hba.conf ─► does the server find errors? ── no ─► reload, behind the gate ([`hba`])
//!                                                                    └ yes: the former text again; a server takes no file with an error
//! ```
//!
//! The server always starts without them, because invalid rules prevent a start, and their validity can change with its settings.

use std::time::Duration;

use regent_supervisor::protocol::FileContent;
use tokio::sync::MutexGuard;
use tokio::task::spawn_blocking;
use tokio::time::timeout_at;

use super::Postgres;
use super::hba::{self, Clients, PreviousAccess};
use super::session::Call;
use crate::client_rules::ClientRules;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::replication_tls;

/// Right after a start: a promotion may wait.
const SOON: Duration = Duration::from_secs(3);

/// The server's own errors. What it only cannot match now keeps no other rule from counting.
const WRONG: &str = "\
    SELECT line_number::text AS line, error, 'rule' AS kind FROM pg_hba_file_rules \
    WHERE error IS NOT NULL AND error NOT LIKE '%record cannot match because%' \
    UNION ALL SELECT line_number::text, error, 'map' FROM pg_ident_file_mappings WHERE error IS NOT NULL LIMIT 3";

/// Who is let in beside Regent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// The same on members with the same rules; empty: whoever has a password.
    pub print: String,
    /// Why what is written is not in force.
    pub trouble: Option<EngineError>,
}

/// What the server's files say of people's rules, and what was tried.
#[derive(Debug, Default)]
pub(super) struct ClientRulesState {
    /// The start of the server for which `loaded` and `refused` hold.
    start: u64,
    loaded: Option<ClientRules>,
    /// Not taken, and why.
    refused: Option<(ClientRules, String)>,
    /// Found at the last look: tried if the next one finds the same, for it may be being written.
    seen: Option<ClientRules>,
    /// A look has ended.
    looked: bool,
    /// The last that a server took.
    good: Option<ClientRules>,
    /// The server was started when people had no rules: whoever has a password gets in until there are good ones.
    by_password: bool,
}

// === impl ClientRulesState ===

impl ClientRulesState {
    /// Whether it is known yet what the server's files say of people's rules: a new agent finds them there.
    pub(super) fn is_known(&self, config: &Config) -> bool {
        self.looked || config.client_rules.is_none()
    }

    /// `pg_hba.conf` as it is, but for how members come.
    pub(super) fn rules(&self, config: &Config, demand_tls: bool) -> FileContent {
        let clients = match &self.loaded {
            Some(rules) => Clients::By(rules),
            None if config.client_rules.is_some() && !self.by_password => Clients::Nobody,
            None => Clients::ByPassword,
        };
        hba::rules(demand_tls, clients)
    }
}

// === impl Postgres ===

impl Postgres {
    /// Waits for whoever changes it.
    pub(super) async fn door(&self, call: &Call) -> Result<MutexGuard<'_, ClientRulesState>, EngineError> {
        let Ok(mut door) = timeout_at(call.until, self.door.lock()).await else {
            return Err(call.error(Fault::Timeout, "an earlier call is still changing client access"));
        };
        let start = self.memory().starts;
        if door.start != start {
            *door = ClientRulesState { start, good: door.good.take(), ..ClientRulesState::default() };
        }
        Ok(door)
    }

    /// Brings them to a server that has just started.
    pub(super) async fn greet_clients(&self, host: &dyn Host) {
        if let Err(error) = self.tend_clients_now(host, Call::new("load the client rules", SOON)).await {
            tracing::warn!(%error, "clients are admitted once the client rules are loaded");
        }
    }

    pub(super) async fn tend_clients_now(&self, host: &dyn Host, call: Call) -> Result<Admission, EngineError> {
        let Some(source) = self.config.client_rules.clone() else { return Ok(Admission::default()) };
        if self.memory().renews.is_some() {
            // The file lets the agent in without a password, until a promotion has written one.
            return Err(call.error(Fault::Refused, "the agent's account has no password yet"));
        }
        let read = match timeout_at(call.until, spawn_blocking(move || source.read())).await {
            Ok(Ok(read)) => read,
            _ => Err("reading the client rules timed out".to_owned()),
        };
        let mut door = self.door(&call).await?;
        if !door.looked && door.start == 0 {
            self.recall(&mut door, call).await?;
        }
        let why = match read {
            Ok(wanted) => self.take_rules(host, &mut door, wanted, call).await?,
            Err(why) => Some(why),
        };
        let lacks = why.is_some() && door.loaded.is_none();
        if let Some(good) = door.good.clone().filter(|_| lacks) {
            // A restart of the server is no reason to send everybody away.
            self.load_rules(host, &mut door, good, call).await?;
        }
        door.looked = true;
        let (print, rest) = match &door.loaded {
            Some(rules) => (rules.print(), "the previous rules stay in force"),
            None if door.by_password => (String::new(), "any client with a password is admitted until the server restarts"),
            None => ("nobody".to_owned(), "only Regent can connect"),
        };
        Ok(Admission { print, trouble: why.map(|why| call.error(Fault::Rules, format!("{why}; {rest}"))) })
    }

    /// An agent that finds its server running: what is in force there stays until better rules are there.
    async fn recall(&self, door: &mut ClientRulesState, call: Call) -> Result<(), EngineError> {
        let (rules, maps) = (hba::HBA_FILE, hba::IDENT_FILE);
        let files = format!("SELECT pg_read_file('{rules}') AS rules, pg_read_file('{maps}', 0, 1048576, true) AS maps");
        let found = self.status.lock(call).await?.row(&files).await?;
        match hba::former(found.text("rules")) {
            // An agent that ended before it had looked for errors.
            Some(PreviousAccess::By(_)) if self.misunderstood(call).await?.is_some() => {}
            Some(PreviousAccess::By(rules)) => {
                // It may have ended before the server read them, too.
                self.reload(&mut self.control.lock(call).await?).await?;
                door.loaded = Some(ClientRules { rules, maps: found.text("maps").to_owned() });
                door.good.clone_from(&door.loaded);
            }
            Some(PreviousAccess::ByPassword) => door.by_password = true,
            None => {}
        }
        Ok(())
    }

    /// Returns why they are not taken.
    async fn take_rules(
        &self,
        host: &dyn Host,
        door: &mut ClientRulesState,
        wanted: ClientRules,
        call: Call,
    ) -> Result<Option<String>, EngineError> {
        if door.loaded.as_ref() == Some(&wanted) {
            (door.seen, door.refused) = (None, None);
            return Ok(None);
        }
        if let Some((_, why)) = door.refused.as_ref().filter(|(refused, _)| *refused == wanted) {
            return Ok(Some(why.clone()));
        }
        if door.loaded.is_some() && door.seen.as_ref() != Some(&wanted) {
            door.seen = Some(wanted);
            return Ok(None);
        }
        let why = self.load_rules(host, door, wanted.clone(), call).await?;
        door.refused = why.clone().map(|why| (wanted, why));
        Ok(why)
    }

    /// Returns what the server does not understand of them: then all is as before.
    async fn load_rules(
        &self,
        host: &dyn Host,
        door: &mut ClientRulesState,
        rules: ClientRules,
        call: Call,
    ) -> Result<Option<String>, EngineError> {
        let demand = self.config.wire.demands() == Some(true);
        let gate = format!("SELECT (pg_stat_file('{}', true)).size::text AS size", hba::SHUT_FILE);
        let has_gate = self.status.lock(call).await?.row(&gate).await?.optional("size").is_some();
        // One that an older agent has started.
        let mut files = if has_gate { Vec::new() } else { vec![hba::shut()] };
        files.extend([hba::ident(&rules), hba::rules(demand, Clients::By(&rules))]);
        write(host, files, call).await?;
        let wrong = self.misunderstood(call).await;
        if !matches!(wrong, Ok(None)) {
            let former = door.loaded.clone().unwrap_or_default();
            write(host, vec![hba::ident(&former), door.rules(&self.config, demand)], call).await?;
            return wrong;
        }
        let mut session = self.control.lock(call).await?;
        let word = format!("SELECT pg_read_file('{}', 0, 64, true) AS word", hba::CLIENTS_FILE);
        let open = session.row(&word).await?.text("word").trim() == hba::OPEN;
        self.write_word(&mut session, open).await?;
        self.control.target().barrier(&call).await?;
        tracing::info!(print = rules.print(), "the custom client rules are in force");
        door.good = Some(rules.clone());
        door.loaded = Some(rules);
        Ok(None)
    }

    async fn misunderstood(&self, call: Call) -> Result<Option<String>, EngineError> {
        let source = self.config.client_rules.as_ref();
        let rows = self.status.lock(call).await?.rows(WRONG).await?;
        let said = rows.iter().map(|row| {
            let (is_map, line) = (row.text("kind") == "map", row.parse::<usize>("line").unwrap_or_default());
            let place = source.map(|source| if is_map { source.maps_name() } else { source.rules.name("client_rules") });
            let line = if is_map { line } else { line.saturating_sub(hba::lines_before()) };
            format!("{}: line {line}: {}", place.unwrap_or_default(), row.text("error"))
        });
        let said: Vec<String> = said.collect();
        Ok((!said.is_empty()).then(|| said.join("; ")))
    }
}

async fn write(host: &dyn Host, files: Vec<FileContent>, call: Call) -> Result<(), EngineError> {
    replication_tls::write(host, files).await.map_err(|error| EngineError { doing: call.doing, ..error })
}
