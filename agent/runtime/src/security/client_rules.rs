//! Applies the user's client authentication rules, and warns if they are not in effect or differ between members.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_core::{ClusterState, MemberId};

use crate::frontend::conditions::Source;
use crate::server::probes::Prober;
use crate::tick;

/// Between two looks at the files.
const PERIOD: Duration = Duration::from_secs(2);
/// For one of them.
const LIMIT: Duration = Duration::from_secs(10);

/// By which rules members let clients in, as [`regent_core::view::MemberView::client_rules`] names them.
#[derive(Default)]
pub(crate) struct RulesStatus(Mutex<Rules>);

#[derive(Default)]
struct Rules {
    own: String,
    others: BTreeMap<MemberId, String>,
}

// === impl RulesStatus ===

impl RulesStatus {
    pub(crate) fn own(&self) -> String {
        self.rules().own.clone()
    }

    pub(crate) fn learn(&self, member: MemberId, has: String) {
        self.rules().others.insert(member, has);
    }

    /// The primary says which members would let other people in.
    pub(crate) fn warning(&self, state: &ClusterState, serves: bool) -> Option<String> {
        let rules = self.rules();
        let differ = rules.others.iter().filter(|(member, has)| **has != rules.own && state.members.contains_key(member));
        let names: Vec<String> = differ.map(|(member, _)| member.to_string()).collect();
        (serves && !names.is_empty()).then(|| {
            format!(
                "client authentication rules differ on {}: a failover would change who can connect; give all members the same \
                 database.client_rules",
                names.join(", ")
            )
        })
    }

    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl Prober ===

impl Prober {
    /// Ends with the runtime.
    pub(crate) async fn clients(self) {
        let Some(clients) = self.engine.client_control() else { return };
        loop {
            tick::rest(PERIOD).await;
            if !self.shared.server_up.load(Ordering::Relaxed) {
                continue;
            }
            match clients.tend_clients(self.shared.host(), LIMIT).await {
                Ok(admission) => {
                    self.shared.conditions.note(Source::Clients, admission.trouble.as_ref());
                    self.shared.clients.rules().own = admission.print;
                }
                Err(error) => tracing::debug!(%error, "Cannot determine the server's client authentication rules"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use regent_core::state::MemberInfo;

    use super::*;

    #[test]
    fn the_primary_names_members_with_other_rules() {
        let known = RulesStatus::default();
        let members = [1, 2, 3].map(|id| (MemberId(id), MemberInfo::default())).into();
        let state = ClusterState { members, ..ClusterState::default() };
        assert_eq!(known.warning(&state, true), None);
        known.rules().own = "a".to_owned();
        for (member, has) in [(2, "a"), (3, ""), (9, "b")] {
            known.learn(MemberId(member), has.to_owned());
        }
        assert!(known.warning(&state, true).is_some_and(|words| words.contains("on m3:")));
        assert_eq!(known.warning(&state, false), None);
    }
}
