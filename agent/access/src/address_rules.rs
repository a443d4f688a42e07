//! Finds the database's address rules that a router or proxy defeats.
//!
//! The server sees the forwarder's address instead of the client's. A rule that matches the forwarder therefore applies to all of
//! its clients, and any other rule to none. What cannot be evaluated, such as a host name, counts as bypassed.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Network;

/// The reply to `GET /address-rules`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddressRules {
    /// In the order in which the server tries them. `None` on a witness, or if they cannot be read.
    pub rules: Option<Vec<Rule>>,
    /// This member's router, and the proxies that follow it.
    pub forwarders: Vec<Forwarder>,
}

/// A line of `pg_hba.conf`, or a MySQL or MariaDB account.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rule {
    /// Its name in messages.
    pub name: String,
    /// What a login must match besides the address, such as the database and the user.
    pub scope: Vec<Names>,
    /// `None` for a host name or pattern.
    pub networks: Option<Vec<Network>>,
    /// Equal for rules that admit clients on the same terms. `None` if it rejects them.
    pub terms: Option<usize>,
}

/// The values that one column of a rule matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Names {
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

/// The clients on other hosts that a listener admits. Local ones could use the host's address anyway.
#[must_use]
pub fn remote_clients(listen: IpAddr, allowed: Vec<Network>) -> Vec<Network> {
    allowed.into_iter().filter(|network| !listen.to_canonical().is_loopback() && !network.is_loopback()).collect()
}

/// One warning for each rule and way in which it is bypassed.
#[must_use]
pub fn bypassed(rules: &[Rule], forwarders: &[Forwarder]) -> Vec<String> {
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
        warn("admits clients from other addresses", &|each| rule.is_widened(earlier, later, each));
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
    pub fn new(name: String, scope: Vec<Names>, networks: Option<Vec<Network>>, terms: Option<usize>) -> Self {
        Self { name, scope, networks, terms }
    }

    /// Whether it admits the forwarder, and with it clients that no rule admits on these terms.
    fn is_widened(&self, earlier: &[Self], later: &[Self], forwarder: &Forwarder) -> bool {
        if !self.may_admit(forwarder) {
            return false;
        }
        // Direct clients that a stricter rule catches never reach the rules after it.
        let reached =
            later.iter().take_while(|other| other.terms == self.terms || !other.overlaps(self) || !other.concerns(forwarder));
        let equivalent =
            earlier.iter().chain([self]).chain(reached).filter(|other| other.terms == self.terms && other.covers(self));
        let intended: Vec<_> = equivalent.flat_map(|other| other.networks.iter().flatten().copied()).collect();
        forwarder.clients.iter().any(|clients| !clients.is_within(&intended))
    }

    /// Whether its clients can use the forwarder, which a later rule admits on other terms.
    fn is_evaded(&self, later: &[Self], forwarder: &Forwarder) -> bool {
        if self.matches(forwarder) == Some(true) || !self.concerns(forwarder) {
            return false;
        }
        let last = later.iter().position(|other| other.decides_for(self, forwarder)).map_or(later.len(), |index| index + 1);
        later[..last].iter().any(|other| other.terms != self.terms && other.may_admit(forwarder) && other.overlaps(self))
    }

    /// Whether it may match the address of one of the forwarder's clients.
    fn concerns(&self, forwarder: &Forwarder) -> bool {
        forwarder.clients.iter().any(|clients| {
            self.networks.as_ref().is_none_or(|own| own.iter().any(|own| !own.is_loopback() && own.overlaps(*clients)))
        })
    }

    fn is_shadowed(&self, earlier: &[Self], forwarder: &Forwarder) -> bool {
        earlier.iter().any(|other| other.decides_for(self, forwarder))
    }

    /// Whether it matches every forwarded login in the scope of `other`.
    fn decides_for(&self, other: &Self, forwarder: &Forwarder) -> bool {
        self.covers(other) && self.matches(forwarder) == Some(true)
    }

    fn admits_any_address(&self) -> bool {
        self.terms.is_some() && self.networks.iter().flatten().any(|network| network.is_whole_family())
    }

    fn may_admit(&self, forwarder: &Forwarder) -> bool {
        self.terms.is_some() && self.matches(forwarder) != Some(false)
    }

    /// `None` if that is unknown, or differs between the forwarder's addresses.
    fn matches(&self, forwarder: &Forwarder) -> Option<bool> {
        let networks = self.networks.as_ref()?;
        let mut matches = forwarder.addresses.iter().map(|address| networks.iter().any(|network| network.contains(*address)));
        matches.next().filter(|first| matches.all(|other| other == *first))
    }

    fn covers(&self, other: &Self) -> bool {
        self.scope.iter().zip(&other.scope).all(|pair| match pair {
            (Names::Only(own), Names::Only(other)) => other.iter().all(|name| own.contains(name)),
            (own, other) => *own == Names::All || own == other,
        })
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.scope.iter().zip(&other.scope).all(|pair| match pair {
            (Names::Only(own), Names::Only(other)) => other.iter().any(|name| own.contains(name)),
            _ => true,
        })
    }
}
