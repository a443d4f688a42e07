//! Applies the user's client authentication rules, and warns if they are not in effect or differ between members.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_core::{ClusterState, MemberId};
use regent_engine::traits::ClientControl;

use crate::frontend::conditions::Source;
use crate::server::probes::Prober;
use crate::shared::Shared;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(10);

/// The fingerprint of each member's rules ([`regent_core::view::MemberView::client_rules`]).
#[derive(Default)]
pub(crate) struct RulesStatus(Mutex<Fingerprints>);

#[derive(Default)]
struct Fingerprints {
    own: String,
    peers: BTreeMap<MemberId, String>,
}

impl RulesStatus {
    pub(crate) fn own_fingerprint(&self) -> String {
        self.fingerprints().own.clone()
    }

    pub(crate) fn record_peer(&self, member: MemberId, digest: Option<String>) {
        let peers = &mut self.fingerprints().peers;
        peers.remove(&member);
        peers.extend(digest.map(|digest| (member, digest)));
    }

    /// On the primary, warns about members whose rules differ.
    pub(crate) fn warning(&self, state: &ClusterState, is_primary: bool) -> Option<String> {
        let rules = self.fingerprints();
        let differ = rules.peers.iter().filter(|(member, digest)| **digest != rules.own && state.members.contains_key(member));
        let names: Vec<String> = differ.map(|(member, _)| member.to_string()).collect();
        (is_primary && !names.is_empty()).then(|| {
            format!(
                "client authentication rules differ on {}: a failover would change who can connect; give all members the same \
                 database.client_rules",
                names.join(", ")
            )
        })
    }

    fn fingerprints(&self) -> MutexGuard<'_, Fingerprints> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Prober {
    /// Runs until the agent exits.
    pub(crate) async fn apply_client_rules(self) {
        let Some(clients) = self.engine.client_control() else { return };
        loop {
            tick::sleep(PERIOD).await;
            if self.shared.may_poll_server() {
                apply(&self.shared, clients).await;
            }
        }
    }
}

pub(crate) async fn apply(shared: &Shared, clients: &dyn ClientControl) {
    match clients.apply_client_rules(shared.host(), TIMEOUT).await {
        Ok(applied) => {
            shared.conditions.record(Source::ClientRules, applied.trouble.as_ref());
            let mut known = shared.client_rules.fingerprints();
            // The other members have probably just loaded the same change.
            if known.own != applied.print {
                *known = Fingerprints { own: applied.print, peers: BTreeMap::new() };
            }
        }
        Err(error) => tracing::debug!(%error, "Cannot determine the server's client authentication rules"),
    }
}

#[cfg(test)]
mod tests {
    use regent_core::state::MemberInfo;

    use super::*;

    #[test]
    fn primary_warns_about_members_with_different_rules() {
        let status = RulesStatus::default();
        let members = [1, 2, 3].map(|id| (MemberId(id), MemberInfo::default())).into();
        let state = ClusterState { members, ..ClusterState::default() };
        assert_eq!(status.warning(&state, true), None);
        status.fingerprints().own = "a".to_owned();
        for (member, digest) in [(2, "a"), (3, ""), (9, "b")] {
            status.record_peer(MemberId(member), Some(digest.to_owned()));
        }
        assert!(status.warning(&state, true).is_some_and(|text| text.contains("on m3:")));
        assert_eq!(status.warning(&state, false), None);
        status.record_peer(MemberId(3), None);
        assert_eq!(status.warning(&state, true), None);
    }
}
