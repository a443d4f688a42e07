//! The current route, with one cancellation token per group of connections that end together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio_util::sync::CancellationToken;

use crate::route::Route;

/// How many clients are admitted early, while a new primary waits for its first replica. They see no delay, and their logins fill
/// the server's password cache, which makes later logins cheap.
const EARLY_CLIENTS_MAX: usize = 2;

#[derive(Clone, Debug, Default)]
pub(crate) struct RouteTable {
    pub(crate) route: Route,
    /// Cancels the connections to the primary of this epoch.
    pub(crate) primary_cancel: CancellationToken,
    /// Cancels the connections to each replica.
    pub(crate) replica_cancels: BTreeMap<String, CancellationToken>,
    /// How many clients have requested early admission in this epoch.
    early_clients: Arc<AtomicUsize>,
}

/// Why a route was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    OlderToken,
    /// The route names a second primary for the same epoch.
    OtherPrimary,
}

impl RouteTable {
    /// Returns the table for `route`, and the tokens to cancel once that table is visible.
    pub(crate) fn with_route(&self, route: Route) -> Result<(Self, Vec<CancellationToken>), Rejection> {
        let old = &self.route;
        if route.token < old.token {
            return Err(Rejection::OlderToken);
        }
        if let (true, Some((before, _)), Some((now, _))) = (route.token == old.token, &old.primary, &route.primary)
            && before != now
        {
            return Err(Rejection::OtherPrimary);
        }
        let mut to_cancel = Vec::new();
        // Only a primary that was writable has connections. They include read-only ones that fell back to it.
        let keeps_primary = route.token == old.token
            && route.primary == old.primary
            && (!route.refuse || route.may_resume)
            && (route.keeps_sessions() || !old.keeps_sessions());
        let primary_cancel = if keeps_primary {
            self.primary_cancel.clone()
        } else {
            to_cancel.push(self.primary_cancel.clone());
            CancellationToken::new()
        };
        let mut replica_cancels = BTreeMap::new();
        if !route.refuse {
            for address in &route.replicas {
                let cancel = self.replica_cancels.get(address).cloned().unwrap_or_default();
                replica_cancels.insert(address.clone(), cancel);
            }
        }
        for (address, cancel) in &self.replica_cancels {
            if !replica_cancels.contains_key(address) {
                to_cancel.push(cancel.clone());
            }
        }
        let early_clients = if route.token == old.token { Arc::clone(&self.early_clients) } else { Arc::default() };
        Ok((Self { route, primary_cancel, replica_cancels, early_clients }, to_cancel))
    }

    /// Whether one more client may connect to the primary. While the primary awaits a replica, the client counts against the
    /// early admission limit, unless it `cannot_wait`.
    pub(crate) fn admits(&self, cannot_wait: bool) -> bool {
        self.route.writable_address().is_some()
            && (!self.route.awaits_replica
                || cannot_wait
                || self.early_clients.fetch_add(1, Ordering::Relaxed) < EARLY_CLIENTS_MAX)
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

    fn table(start: Route) -> RouteTable {
        RouteTable::default().with_route(start).expect("first route").0
    }

    #[test]
    fn sessions_stay_open_without_a_quorum_while_the_primary_may_resume() {
        let no_quorum = |may_resume| Route { refuse: true, may_resume, replicas: Vec::new(), ..route(5, 1, false) };
        let (waiting, tokens) =
            table(Route { replicas: Vec::new(), ..route(5, 1, true) }).with_route(no_quorum(true)).expect("accepted");
        assert!(tokens.is_empty() && !waiting.admits(true));
        assert_eq!(waiting.with_route(no_quorum(false)).expect("accepted").1.len(), 1);
    }

    #[test]
    fn route_with_an_older_fencing_token_is_refused() {
        assert_eq!(table(route(5, 1, true)).with_route(route(4, 2, true)).expect_err("older"), Rejection::OlderToken);
        let older_generation = Route { token: Token { generation: 0, epoch: Epoch(9) }, ..route(9, 2, true) };
        assert_eq!(table(route(5, 1, true)).with_route(older_generation).expect_err("older"), Rejection::OlderToken);
    }

    #[test]
    fn second_primary_for_the_same_epoch_is_refused() {
        assert_eq!(table(route(5, 1, true)).with_route(route(5, 2, true)).expect_err("two primaries"), Rejection::OtherPrimary);
    }

    #[test]
    fn becoming_writable_closes_no_connection() {
        let (_, tokens) = table(route(5, 1, false)).with_route(route(5, 1, true)).expect("accepted");
        assert!(tokens.is_empty());
    }

    #[test]
    fn demotion_holds_new_connections_and_closes_sessions_only_on_success() {
        let (demoting, cancelled) =
            table(route(5, 1, true)).with_route(Route { demoting: true, ..route(5, 1, false) }).expect("accepted");
        assert!(cancelled.is_empty() && !demoting.admits(false));
        let cancelled = |next| demoting.with_route(next).expect("accepted").1.len();
        assert_eq!([route(5, 1, true), route(5, 1, false), route(6, 2, false)].map(cancelled), [0, 1, 1]);
    }

    #[test]
    fn new_epoch_closes_primary_connections_and_keeps_replica_connections() {
        let before = table(route(5, 1, true));
        let (after, tokens) = before.with_route(route(6, 2, false)).expect("accepted");
        tokens.iter().for_each(CancellationToken::cancel);
        assert!(before.primary_cancel.is_cancelled());
        assert!(!after.primary_cancel.is_cancelled());
        assert!(!after.replica_cancels["10.0.0.9:5432"].is_cancelled());
    }

    #[test]
    fn new_epoch_closes_connections_even_with_the_same_primary() {
        let before = table(route(5, 1, true));
        let (_, tokens) = before.with_route(route(6, 1, true)).expect("accepted");
        tokens.iter().for_each(CancellationToken::cancel);
        assert!(before.primary_cancel.is_cancelled());
    }

    #[test]
    fn quorum_loss_closes_primary_and_replica_connections() {
        let before = table(route(5, 1, true));
        let (_, tokens) = before.with_route(Route { refuse: true, ..route(5, 1, true) }).expect("accepted");
        tokens.iter().for_each(CancellationToken::cancel);
        assert!(before.primary_cancel.is_cancelled());
        assert!(before.replica_cancels["10.0.0.9:5432"].is_cancelled());
    }

    #[test]
    fn removing_a_replica_closes_its_connections() {
        let before = table(route(5, 1, true));
        let (_, tokens) = before.with_route(Route { replicas: Vec::new(), ..route(5, 1, true) }).expect("accepted");
        tokens.iter().for_each(CancellationToken::cancel);
        assert!(before.replica_cancels["10.0.0.9:5432"].is_cancelled());
        assert!(!before.primary_cancel.is_cancelled());
    }
}
