//! Finds the database's address-based access rules that clients can bypass by connecting through a router or proxy.
//!
//! The server sees the address of the forwarder (router or proxy) instead of the client's. A rule that matches the forwarder
//! therefore applies to all of the forwarder's clients. Any other rule applies to none of them. A rule that cannot be evaluated
//! here, such as one with a host name, counts as bypassed.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Network;

/// The reply to `GET /address-rules`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddressRules {
    /// In the order in which the server tries them. `None` on a witness, or if they cannot be read.
    pub rules: Option<Vec<Rule>>,
    /// This member's router, and the proxies registered with its agent.
    pub forwarders: Vec<Forwarder>,
}

/// A line of `pg_hba.conf`, or a MySQL or MariaDB account.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    /// Its name in messages.
    pub name: String,
    /// What a login must match besides the address, such as the database and the user.
    pub scope: Vec<NameMatcher>,
    /// `None` for a host name or pattern.
    pub networks: Option<Vec<Network>>,
    /// Identifies the login conditions: equal for rules that admit clients in the same way. `None` if the rule rejects them.
    #[serde(rename = "terms")]
    pub policy_id: Option<usize>,
}

/// The values that one column of a rule matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NameMatcher {
    All,
    Only(Vec<String>),
    /// Groups or patterns, which only the server can resolve.
    Patterns(Vec<String>),
}

/// A router or proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Forwarder {
    /// Its name in messages.
    pub name: String,
    /// The addresses that the server may see. Empty if unknown.
    pub addresses: Vec<IpAddr>,
    /// The clients on other hosts that it admits.
    pub clients: Vec<Network>,
}

/// The `allowed` networks from which clients on other hosts can reach `listen`. Loopback networks are left out, because a local
/// client can connect from this host's address even without the forwarder.
#[must_use]
pub fn remote_clients(listen: IpAddr, allowed: Vec<Network>) -> Vec<Network> {
    allowed.into_iter().filter(|network| !listen.to_canonical().is_loopback() && !network.is_loopback()).collect()
}

/// One warning for each way in which a rule is bypassed.
#[must_use]
pub fn bypass_warnings(rules: &[Rule], forwarders: &[Forwarder]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, rule) in rules.iter().enumerate().filter(|(_, rule)| !rule.admits_any_address()) {
        let (earlier, later) = (&rules[..index], &rules[index + 1..]);
        let mut warn = |effect: &str, applies: &dyn Fn(&Forwarder) -> bool| {
            let through = forwarders.iter().filter(|each| applies(each) && !rule.is_shadowed(earlier, each));
            let names: Vec<_> = through.map(|each| each.name.as_str()).collect();
            if !names.is_empty() {
                warnings.push(format!("{} {effect} through {}", rule.name, names.join(", ")));
            }
        };
        warn("admits clients from other addresses", &|each| rule.admits_unintended_clients(earlier, later, each));
        warn("does not apply to clients that connect", &|each| rule.is_evaded(later, each));
    }
    warnings
}

impl Forwarder {
    #[must_use]
    pub fn new(name: String, addresses: Vec<IpAddr>, clients: Vec<Network>) -> Self {
        Self { name, addresses, clients }
    }
}

impl Rule {
    #[must_use]
    pub fn new(name: String, scope: Vec<NameMatcher>, networks: Option<Vec<Network>>, policy_id: Option<usize>) -> Self {
        Self { name, scope, networks, policy_id }
    }

    /// Whether this rule admits the forwarder although some of the forwarder's clients could not log in directly under the same
    /// policy.
    fn admits_unintended_clients(&self, earlier: &[Self], later: &[Self], forwarder: &Forwarder) -> bool {
        if !self.may_admit(forwarder) {
            return false;
        }
        // Stop at the first rule with another policy that may match these clients. When they connect directly, the server applies
        // that rule and never tries the later ones.
        let reached = later.iter().take_while(|other| {
            other.policy_id == self.policy_id || !other.overlaps_scope(self) || !other.may_match_clients(forwarder)
        });
        let equivalent = earlier
            .iter()
            .chain([self])
            .chain(reached)
            .filter(|other| other.policy_id == self.policy_id && other.covers_scope(self));
        let intended: Vec<_> = equivalent.flat_map(|other| other.networks.iter().flatten().copied()).collect();
        forwarder.clients.iter().any(|clients| !clients.is_within(&intended))
    }

    /// Whether clients can avoid this rule through the forwarder, which a later rule admits under another policy.
    fn is_evaded(&self, later: &[Self], forwarder: &Forwarder) -> bool {
        if self.matches(forwarder) == Some(true) || !self.may_match_clients(forwarder) {
            return false;
        }
        let last =
            later.iter().position(|other| other.matches_all_forwarded(self, forwarder)).map_or(later.len(), |index| index + 1);
        later[..last]
            .iter()
            .any(|other| other.policy_id != self.policy_id && other.may_admit(forwarder) && other.overlaps_scope(self))
    }

    /// Whether this rule may match the address of one of the forwarder's clients.
    fn may_match_clients(&self, forwarder: &Forwarder) -> bool {
        forwarder.clients.iter().any(|clients| {
            self.networks.as_ref().is_none_or(|own| own.iter().any(|own| !own.is_loopback() && own.overlaps(*clients)))
        })
    }

    fn is_shadowed(&self, earlier: &[Self], forwarder: &Forwarder) -> bool {
        earlier.iter().any(|other| other.matches_all_forwarded(self, forwarder))
    }

    /// Whether this rule matches every forwarded login in the scope of `other`.
    fn matches_all_forwarded(&self, other: &Self, forwarder: &Forwarder) -> bool {
        self.covers_scope(other) && self.matches(forwarder) == Some(true)
    }

    fn admits_any_address(&self) -> bool {
        self.policy_id.is_some() && self.networks.iter().flatten().any(|network| network.covers_all_ipv4_or_ipv6())
    }

    fn may_admit(&self, forwarder: &Forwarder) -> bool {
        self.policy_id.is_some() && self.matches(forwarder) != Some(false)
    }

    /// Whether this rule matches the forwarder's addresses. `None` if that is unknown, or differs between them.
    fn matches(&self, forwarder: &Forwarder) -> Option<bool> {
        let networks = self.networks.as_ref()?;
        let mut matches = forwarder.addresses.iter().map(|address| networks.iter().any(|network| network.contains(*address)));
        matches.next().filter(|first| matches.all(|other| other == *first))
    }

    fn covers_scope(&self, other: &Self) -> bool {
        self.scope.iter().zip(&other.scope).all(|pair| match pair {
            (NameMatcher::Only(own), NameMatcher::Only(other)) => other.iter().all(|name| own.contains(name)),
            (own, other) => *own == NameMatcher::All || own == other,
        })
    }

    fn overlaps_scope(&self, other: &Self) -> bool {
        self.scope.iter().zip(&other.scope).all(|pair| match pair {
            (NameMatcher::Only(own), NameMatcher::Only(other)) => other.iter().any(|name| own.contains(name)),
            _ => true,
        })
    }
}
