//! The members' addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use regent_core::MemberId;
use regent_net::DnsCache;

/// Addresses by member. Names are resolved through a cache, because a DNS outage must not stop an election.
pub(crate) struct AddressBook {
    addresses: Mutex<BTreeMap<MemberId, String>>,
    dns: Arc<DnsCache>,
}

#[cfg(test)]
impl Default for AddressBook {
    fn default() -> Self {
        Self::new(DnsCache::new())
    }
}

impl AddressBook {
    pub(crate) fn new(dns: Arc<DnsCache>) -> Self {
        Self { addresses: Mutex::default(), dns }
    }

    /// Records an address, unless the member already has one.
    pub(crate) fn set_if_absent(&self, member: MemberId, address: &str) {
        if !address.is_empty() {
            self.addresses().entry(member).or_insert_with(|| address.to_owned());
        }
    }

    /// Replaces an address. Returns whether it changed.
    pub(crate) fn set(&self, member: MemberId, address: &str) -> bool {
        !address.is_empty() && self.addresses().insert(member, address.to_owned()).is_none_or(|before| before != address)
    }

    /// All members with an address.
    pub(crate) fn members(&self) -> Vec<MemberId> {
        self.addresses().keys().copied().collect()
    }

    /// Fails if the member has no address, or if its name has never resolved.
    pub(crate) async fn resolve(&self, member: MemberId) -> Result<SocketAddr, String> {
        let address = self.addresses().get(&member).cloned().ok_or_else(|| format!("no address of {member} is known"))?;
        let found = self.dns.resolve_peer(&address).await.map_err(|error| error.to_string())?;
        found.first().copied().ok_or_else(|| format!("{address} resolves to nothing"))
    }

    fn addresses(&self) -> MutexGuard<'_, BTreeMap<MemberId, String>> {
        // Ignore poisoning: each change is one insertion, so a panic cannot leave it half done.
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
