//! Validates the configuration. Each error names the setting and the remedy.

use std::collections::BTreeSet;

use regent_core::EngineKind;

use super::{Config, Me};

impl Config {
    /// Returns the first problem, with its remedy. [`Config::load`] calls it. Call it yourself on a configuration built in code.
    pub fn check(&self) -> Result<(), String> {
        self.settings.check_initial().map_err(|error| format!("settings: {error}"))?;
        if self.settings.max_backlog_ms > 0 && self.engine == EngineKind::Postgres {
            return Err(format!("settings: {}", regent_core::settings::THROTTLE_UNSUPPORTED));
        }
        if !(0.0..=50.0).contains(&self.verify_percent) {
            return Err(format!("verify_percent: must be from 0 (off) to 50, not {}", self.verify_percent));
        }
        if self.router_allow.is_empty() {
            return Err("router_allow: list at least one network, or remove the setting to accept all clients".to_owned());
        }
        if self.tell_client_addresses && self.engine != EngineKind::Mariadb {
            return Err(format!("proxy_protocol: {} does not support the PROXY protocol: remove the setting", self.engine));
        }
        let (mut ids, mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for member in &self.members {
            if member.id == 0 {
                return Err("members: ids begin at 1".to_owned());
            }
            if !ids.insert(member.id) {
                return Err(format!("members: id {} is listed twice; every member needs its own", member.id));
            }
            if !names.insert(member.name.as_str()) {
                return Err(format!("members: name {} is listed twice", member.name));
            }
            for address in [&member.peer, &member.api, &member.database] {
                if !address.is_empty() && !addresses.insert(address.as_str()) {
                    return Err(format!("members: address {address} is listed twice"));
                }
            }
            if member.database.is_empty() && !member.witness {
                return Err(format!("members: {} needs `database: host:port`, or `witness: true`", member.name));
            }
        }
        self.check_member(&ids)?;
        self.virtual_ip.iter().try_for_each(|virtual_ip| virtual_ip.check(self))?;
        super::notifications::check(&self.notifications)?;
        self.backup.as_ref().map_or(Ok(()), |backup| backup.check(&self.cluster, self.engine))?;
        self.check_backup_host()?;
        self.move_in.as_ref().map_or(Ok(()), |move_in| move_in.check(self.engine, &self.members))?;
        if !self.witness && (self.database.is_none() || self.supervisor.is_none()) {
            return Err("a member that is not a witness needs `database` and `supervisor`".to_owned());
        }
        Ok(())
    }

    /// Validates this member's entry in `members`, or its `member` section if it has no entry.
    fn check_member(&self, ids: &BTreeSet<u64>) -> Result<(), String> {
        let Me { id, name, peer, api, database } = &self.member;
        if name.is_empty() {
            return Err("member: `name` is required".to_owned());
        }
        if self.join.iter().any(|address| !has_port(address)) {
            return Err("join: each entry is host:port, the peer address of an agent in the cluster".to_owned());
        }
        if let Some(me) = self.own_entry() {
            if me.name != *name {
                return Err(format!("member: id {} is called {} among the members, not {name}", me.id, me.name));
            }
            if me.witness != self.witness {
                return Err(format!("witness: {} here, {} among the members", self.witness, me.witness));
            }
            return Ok(());
        }
        if let Some(id) = id.filter(|_| !ids.is_empty()) {
            return Err(format!("member: id {id} is not among the members"));
        }
        if self.join.is_empty() {
            return Err("list this member in `members`, or the addresses of a cluster's agents in `join`".to_owned());
        }
        if *id == Some(0) {
            return Err("member: ids begin at 1; leave it out, and the leader assigns one".to_owned());
        }
        for (key, address) in [("peer", peer), ("api", api)] {
            if !address.as_deref().is_some_and(has_port) {
                return Err(format!("member: {key}: host:port is needed, where the other members reach this one"));
            }
        }
        if !self.witness && !database.as_deref().is_some_and(has_port) {
            return Err("member: database: host:port is needed, or `witness: true`".to_owned());
        }
        Ok(())
    }
}

pub(super) fn has_port(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}
