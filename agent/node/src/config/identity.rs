//! This member's own identity in the configuration.

use std::collections::BTreeMap;

use regent_core::MemberId;
use regent_core::state::{MemberInfo, Tags};

use super::{Config, PeerConfig};

impl Config {
    /// This member's entry in `members`.
    pub(super) fn own_entry(&self) -> Option<&PeerConfig> {
        self.members.iter().find(|member| Some(member.id) == self.member.id)
    }

    /// The ID in the configuration file. With `join`, the ID stored in the agent's directory takes precedence.
    pub fn configured_id(&self) -> Option<MemberId> {
        self.member.id.map(MemberId)
    }

    /// Whether this member is listed in `members`.
    pub fn is_bootstrap_member(&self) -> bool {
        self.own_entry().is_some()
    }

    /// The superuser and the application's accounts, as far as they are configured.
    pub fn configured_accounts(&self) -> Vec<String> {
        let Some(database) = &self.database else { return Vec::new() };
        let superuser = database.root_password_file.as_ref().map(|_| regent_engine::superuser(self.engine));
        let others = database.application.iter().flat_map(|application| application.owner.iter().chain(&application.reader));
        let application = database.application.as_ref().map(|application| application.user.as_str());
        others.map(|other| other.user.as_str()).chain(application).chain(superuser).map(str::to_owned).collect()
    }

    /// This member's record for the cluster state. The `member` section overrides its entry in `members`.
    pub fn own_info(&self) -> MemberInfo {
        let entry = self.own_entry();
        let address = |own: &Option<String>, field: fn(&PeerConfig) -> &String| {
            own.clone().or_else(|| entry.map(|entry| field(entry).clone())).unwrap_or_default()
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

    /// The bootstrap members' records for the cluster state.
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
