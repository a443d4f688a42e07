//! The current route, with one cancellation token per group of connections that end together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio_util::sync::CancellationToken;

use crate::route::Route;

/// So many clients log in beside a new primary's first replica: a few writers lose no time, and a password that the server has checked once
/// costs all later ones little.
const FIRST: usize = 2;

/// The current route and what ends the connections made by it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// What the agent said last.
    pub(crate) route: Route,
    /// Ends the connections to the primary of this epoch.
    pub(crate) primary_cut: CancellationToken,
    /// Ends the connections to each replica.
    pub(crate) replica_cuts: BTreeMap<String, CancellationToken>,
    /// How many have asked to be among the first in this epoch.
    first: Arc<AtomicUsize>,
}

/// Why a route was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stale {
    /// Its token is older.
    Older,
    /// It names another primary in the same epoch, which has one only.
    OtherPrimary,
}

// === impl Table ===

impl Table {
    /// The table after `route`; the second value holds what must be cancelled once the new table is visible.
    pub(crate) fn after(&self, route: Route) -> Result<(Self, Vec<CancellationToken>), Stale> {
        let old = &self.route;
        if route.token < old.token {
            return Err(Stale::Older);
        }
        if let (true, Some((before, _)), Some((now, _))) = (route.token == old.token, &old.primary, &route.primary)
            && before != now
        {
            return Err(Stale::OtherPrimary);
        }
        let mut cuts = Vec::new();
        // Connections exist only to an address that was writable, or, read-only ones, to the primary as the last resort.
        let primary_stays = route.token == old.token
            && route.primary == old.primary
            && (!route.refuse || route.may_resume)
            && (route.keeps_sessions() || !old.keeps_sessions());
        let primary_cut = if primary_stays {
            self.primary_cut.clone()
        } else {
            cuts.push(self.primary_cut.clone());
            CancellationToken::new()
        };
        let mut replica_cuts = BTreeMap::new();
        if !route.refuse {
            for address in &route.replicas {
                let cut = self.replica_cuts.get(address).cloned().unwrap_or_default();
                replica_cuts.insert(address.clone(), cut);
            }
        }
        for (address, cut) in &self.replica_cuts {
            if !replica_cuts.contains_key(address) {
                cuts.push(cut.clone());
            }
        }
        let first = if route.token == old.token { Arc::clone(&self.first) } else { Arc::default() };
        Ok((Self { route, primary_cut, replica_cuts, first }, cuts))
    }

    /// Whether one more client may go to the primary; counts it where only the first may, unless it `cannot_wait`.
    pub(crate) fn admits(&self, cannot_wait: bool) -> bool {
        self.route.writable_address().is_some()
            && (!self.route.awaits_replica || cannot_wait || self.first.fetch_add(1, Ordering::Relaxed) < FIRST)
    }
}

#[cfg(test)]
mod tests {
    use regent_core::{Epoch, MemberId};

    use super::*;
    use crate::route::Token;

    fn route(epoch: u64, primary: u64, writable: bool) -> Route {
        Route {
            token: Token { generation: 1, epoch: Epoch(epoch) },
            primary: Some((MemberId(primary), format!("10.0.0.{primary}:5432"))),
            writable,
            awaits_replica: false,
            demoting: false,
            may_resume: false,
            replicas: vec!["10.0.0.9:5432".to_owned()],
            refuse: false,
        }
    }

    fn at(start: Route) -> Table {
        Table::default().after(start).expect("first route").0
    }

    #[test]
    fn sessions_stay_open_without_a_quorum_while_the_primary_may_resume() {
        let cut_off = |may_resume| Route { refuse: true, may_resume, replicas: Vec::new(), ..route(5, 1, false) };
        let (waiting, cuts) = at(Route { replicas: Vec::new(), ..route(5, 1, true) }).after(cut_off(true)).expect("taken");
        assert!(cuts.is_empty() && !waiting.admits(true));
        assert_eq!(waiting.after(cut_off(false)).expect("taken").1.len(), 1);
    }

    #[test]
    fn an_older_token_is_refused() {
        assert_eq!(at(route(5, 1, true)).after(route(4, 2, true)).expect_err("older"), Stale::Older);
        let older_generation = Route { token: Token { generation: 0, epoch: Epoch(9) }, ..route(9, 2, true) };
        assert_eq!(at(route(5, 1, true)).after(older_generation).expect_err("older"), Stale::Older);
    }

    #[test]
    fn an_epoch_has_one_primary() {
        assert_eq!(at(route(5, 1, true)).after(route(5, 2, true)).expect_err("two primaries"), Stale::OtherPrimary);
    }

    #[test]
    fn becoming_writable_cuts_nobody() {
        let (_, cuts) = at(route(5, 1, false)).after(route(5, 1, true)).expect("taken");
        assert!(cuts.is_empty());
    }

    #[test]
    fn a_demotion_holds_new_connections_and_cuts_sessions_only_when_it_succeeds() {
        let (demoting, cuts) = at(route(5, 1, true)).after(Route { demoting: true, ..route(5, 1, false) }).expect("taken");
        assert!(cuts.is_empty() && !demoting.admits(false));
        let cuts = |next| demoting.after(next).expect("taken").1.len();
        assert_eq!([route(5, 1, true), route(5, 1, false), route(6, 2, false)].map(cuts), [0, 1, 1]);
    }

    #[test]
    fn a_new_epoch_cuts_the_primary_and_keeps_the_replicas() {
        let before = at(route(5, 1, true));
        let (after, cuts) = before.after(route(6, 2, false)).expect("taken");
        cuts.iter().for_each(CancellationToken::cancel);
        assert!(before.primary_cut.is_cancelled());
        assert!(!after.primary_cut.is_cancelled());
        assert!(!after.replica_cuts["10.0.0.9:5432"].is_cancelled());
    }

    #[test]
    fn the_same_primary_in_a_new_epoch_is_cut_too() {
        let before = at(route(5, 1, true));
        let (_, cuts) = before.after(route(6, 1, true)).expect("taken");
        cuts.iter().for_each(CancellationToken::cancel);
        assert!(before.primary_cut.is_cancelled());
    }

    #[test]
    fn refusing_cuts_both_kinds() {
        let before = at(route(5, 1, true));
        let (_, cuts) = before.after(Route { refuse: true, ..route(5, 1, true) }).expect("taken");
        cuts.iter().for_each(CancellationToken::cancel);
        assert!(before.primary_cut.is_cancelled());
        assert!(before.replica_cuts["10.0.0.9:5432"].is_cancelled());
    }

    #[test]
    fn a_replica_that_left_is_cut() {
        let before = at(route(5, 1, true));
        let (_, cuts) = before.after(Route { replicas: Vec::new(), ..route(5, 1, true) }).expect("taken");
        cuts.iter().for_each(CancellationToken::cancel);
        assert!(before.replica_cuts["10.0.0.9:5432"].is_cancelled());
        assert!(!before.primary_cut.is_cancelled());
    }
}
