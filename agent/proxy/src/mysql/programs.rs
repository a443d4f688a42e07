//! Finds the session state that stored programs may have changed. An agent lists the stored programs and their effects. The proxy
//! looks up the identifiers from a session's statements in that list.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use regent_proxyapi::programs::{DYNAMIC_SQL_EFFECTS, NameKey, StoredPrograms, USES_SEQUENCE};
use regent_proxyapi::{STORED_PROGRAMS, STORED_PROGRAMS_TIMEOUT};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::agents::Unsupported;
use crate::shared::{Shared, lock};

/// Maximum number of names tracked for one request, and for a session's history.
const NAMES_MAX: usize = 2048;
/// A drain that follows its preparation within this time uses the same list, so that the lookup is not part of the pause.
const PREFETCH_VALIDITY: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(super) enum Programs {
    Listed(Arc<StoredPrograms>),
    /// The agents are too old to list stored programs. Every procedure counts as dynamic SQL.
    Unsupported,
    /// The lookup failed or has not run, so any name may have any effect.
    #[default]
    Unknown,
}

/// One lookup of the stored programs, shared by all sessions that are drained for a switchover.
#[derive(Clone, Default)]
pub(super) struct Lookup(Arc<OnceCell<Programs>>);

/// The identifiers in one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    keys: Vec<NameKey>,
    /// `keys` is incomplete: the request may name any other object, except a procedure.
    pub(super) is_incomplete: bool,
    /// The request runs SQL that the proxy has not seen.
    pub(super) is_dynamic: bool,
}

/// For each name, the number of the last request that used it. Requests count from 1.
#[derive(Default)]
pub(super) struct History {
    last_use: HashMap<NameKey, u64>,
    last_incomplete: u64,
    last_dynamic: u64,
}

impl Lookup {
    /// Runs the lookup in the background, because reading a large catalog would exhaust the drain's time budget.
    pub(super) fn start(shared: &Arc<Shared>, round: u64) -> Self {
        let lookup = Self(shared.mysql.stored_programs.entry(round, "", &[]));
        if let Some((_, programs)) =
            lock(&shared.mysql.prefetched_programs).take().filter(|(at, _)| at.elapsed() < PREFETCH_VALIDITY)
        {
            let _already_listed = lookup.0.set(programs);
        }
        let (background, shared) = (lookup.clone(), Arc::clone(shared));
        tokio::spawn(async move { background.result(&shared).await });
        lookup
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.0.get(), Some(Programs::Unknown))
    }

    pub(super) async fn result(&self, shared: &Shared) -> Programs {
        self.0.get_or_init(|| Programs::fetch(shared)).await.clone()
    }
}

/// Runs the lookup of `round` before any session has to wait for it.
pub(crate) async fn prefetch_programs(shared: &Shared, round: u64) {
    Lookup(shared.mysql.stored_programs.entry(round, "", &[])).result(shared).await;
}

/// Runs the lookup for a drain that is about to begin.
pub(crate) async fn prefetch_for_drain(shared: &Shared) {
    let (started, programs) = (Instant::now(), Programs::fetch(shared).await);
    // A list ages from the start of its lookup, and a failure from its end.
    let at = if matches!(programs, Programs::Unknown) { Instant::now() } else { started };
    *lock(&shared.mysql.prefetched_programs) = Some((at, programs));
}

impl Programs {
    async fn fetch(shared: &Shared) -> Self {
        let (route, request) = (shared.route(), serde_json::Map::new());
        match shared.agents.call_any(&route, STORED_PROGRAMS, &request, STORED_PROGRAMS_TIMEOUT).await {
            Ok(listed) => Self::Listed(Arc::new(listed)),
            Err(error) if error.is::<Unsupported>() => {
                tracing::warn!("The proxy cannot check functions, triggers and views until the agents are upgraded");
                Self::Unsupported
            }
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "Cannot list stored programs");
                Self::Unknown
            }
        }
    }

    pub(super) fn effects(&self, names: &Names) -> u16 {
        let direct = if names.is_dynamic { DYNAMIC_SQL_EFFECTS } else { 0 };
        match self {
            Self::Listed(listed) if names.is_dynamic => direct | listed.effects_of_any(|_| true),
            Self::Listed(listed) => {
                let unseen = if names.is_incomplete { listed.effects_of_any(|key| !key.is_procedure()) } else { 0 };
                names.keys.iter().fold(unseen, |all, key| all | listed.effects_of(*key))
            }
            Self::Unsupported if names.keys.iter().any(|key| key.is_procedure()) => DYNAMIC_SQL_EFFECTS | USES_SEQUENCE,
            Self::Unsupported => direct | USES_SEQUENCE,
            Self::Unknown if names.keys.is_empty() => direct,
            Self::Unknown => u16::MAX,
        }
    }
}

impl Names {
    pub(super) fn add(&mut self, key: NameKey) {
        if self.keys.len() == NAMES_MAX && !self.is_incomplete {
            // Remove duplicates before giving up, because a bulk insert only repeats a few words.
            self.keys.sort_unstable();
            self.keys.dedup();
            self.is_incomplete = self.keys.len() > NAMES_MAX / 2;
        }
        if self.keys.len() < NAMES_MAX {
            self.keys.push(key);
        } else {
            self.is_incomplete = true;
            self.is_dynamic |= key.is_procedure();
        }
    }

    pub(super) fn extend(&mut self, other: &Self) {
        other.keys.iter().for_each(|key| self.add(*key));
        self.is_incomplete |= other.is_incomplete;
        self.is_dynamic |= other.is_dynamic;
    }
}

impl History {
    pub(super) fn record(&mut self, names: &Names, request: u64) {
        self.last_use.extend(names.keys.iter().map(|key| (*key, request)));
        let is_full = self.last_use.len() > NAMES_MAX;
        if is_full {
            self.last_use.retain(|key, _| key.is_procedure());
        }
        if is_full || names.is_incomplete {
            self.last_incomplete = request;
        }
        if names.is_dynamic || self.last_use.len() > NAMES_MAX {
            *self = Self { last_dynamic: request, ..Self::default() };
        }
    }

    pub(super) fn names_after(&self, request: u64) -> Names {
        Names {
            keys: self.last_use.iter().filter(|(_, last)| **last > request).map(|(key, _)| *key).collect(),
            is_incomplete: self.last_incomplete > request,
            is_dynamic: self.last_dynamic > request,
        }
    }
}
