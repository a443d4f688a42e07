//! The members' addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regent_core::MemberId;
use regent_net::DnsCache;

/// Addresses by member. Names are resolved through a cache, because a DNS outage must not stop an election.
pub(crate) struct AddressBook {
    places: Mutex<BTreeMap<MemberId, String>>,
    dns: Arc<DnsCache>,
}

// === impl AddressBook ===

#[cfg(test)]
impl Default for AddressBook {
    fn default() -> Self {
        Self::new(DnsCache::new())
    }
}

impl AddressBook {
    pub(crate) fn new(dns: Arc<DnsCache>) -> Self {
        Self { places: Mutex::default(), dns }
    }

    /// Notes an address, unless it is known already.
    pub(crate) fn learn(&self, member: MemberId, address: &str) {
        if !address.is_empty() {
            self.places().entry(member).or_insert_with(|| address.to_owned());
        }
    }

    /// Replaces an address. Returns whether it changed.
    pub(crate) fn set(&self, member: MemberId, address: &str) -> bool {
        !address.is_empty() && self.places().insert(member, address.to_owned()).is_none_or(|before| before != address)
    }

    /// All members with an address.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.places().keys().copied().collect()
    }

    /// The address of a member, resolved.
    ///
    /// # Errors
    ///
    /// In words: no address is known, or its name resolves to nothing and never did.
    pub(crate) async fn find(&self, member: MemberId) -> Result<SocketAddr, String> {
        let place = self.places().get(&member).cloned().ok_or_else(|| format!("no address of {member} is known"))?;
        let found = self.dns.resolve_peer(&place).await.map_err(|error| error.to_string())?;
        found.first().copied().ok_or_else(|| format!("{place} resolves to nothing"))
    }

    fn places(&self) -> MutexGuard<'_, BTreeMap<MemberId, String>> {
        // Each change is one insertion: a panic elsewhere cannot leave it half done.
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
