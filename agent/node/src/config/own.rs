//! This member's own identity in the configuration.

use std::collections::BTreeMap;

use regent_core::MemberId;
use regent_core::state::{MemberInfo, Tags};

use super::{Config, PeerConfig};

// === impl Config ===

impl Config {
    /// This member among the first members.
    pub(super) fn own_entry(&self) -> Option<&PeerConfig> {
        self.members.iter().find(|member| Some(member.id) == self.member.id)
    }

    /// The id that the settings give; the directory's own wins where `join` is given.
    pub fn written_id(&self) -> Option<MemberId> {
        self.member.id.map(MemberId)
    }

    /// Whether this member is one of the first, who found the cluster.
    pub fn is_first(&self) -> bool {
        self.own_entry().is_some()
    }

    /// This member as the state describes it: what `member` says, else its entry among the members.
    pub fn own_info(&self) -> MemberInfo {
        let entry = self.own_entry();
        let address = |own: &Option<String>, of: fn(&PeerConfig) -> &String| {
            own.clone().or_else(|| entry.map(|entry| of(entry).clone())).unwrap_or_default()
        };
        MemberInfo {
            name: self.member.name.clone(),
            witness: self.witness,
            peer_address: address(&self.member.peer, |entry| &entry.peer),
            api_address: address(&self.member.api, |entry| &entry.api),
            database_address: address(&self.member.database, |entry| &entry.database),
            tags: entry.filter(|_| self.tags == Tags::default()).map_or(&self.tags, |entry| &entry.tags).clone(),
        }
    }

    /// The first members as the state describes them.
    pub fn member_infos(&self) -> BTreeMap<MemberId, MemberInfo> {
        let info = |member: &PeerConfig| {
            let info = MemberInfo {
                name: member.name.clone(),
                witness: member.witness,
                peer_address: member.peer.clone(),
                api_address: member.api.clone(),
                database_address: member.database.clone(),
                tags: member.tags.clone(),
            };
            let own = Some(member.id) == self.member.id;
            (MemberId(member.id), if own { self.own_info() } else { info })
        };
        self.members.iter().map(info).collect()
    }

    /// `host:port` at which this member's server is reached.
    pub fn database_address(&self) -> String {
        self.own_info().database_address
    }
}
