//! The members' addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_core::MemberId;

/// Longest wait for a name server while an older answer is at hand.
const LOOKUP_MAX: Duration = Duration::from_millis(300);

/// Addresses by member, with the last that each name resolved to: an outage of the name server must not stop an election.
#[derive(Default)]
pub(crate) struct AddressBook {
    places: Mutex<BTreeMap<MemberId, MemberAddress>>,
}

#[derive(Clone)]
struct MemberAddress {
    address: String,
    resolved: Option<SocketAddr>,
}

// === impl AddressBook ===

impl AddressBook {
    /// Notes an address, unless it is known already.
    pub(crate) fn learn(&self, member: MemberId, address: &str) {
        if !address.is_empty() {
            self.places().entry(member).or_insert_with(|| MemberAddress { address: address.to_owned(), resolved: None });
        }
    }

    /// Replaces an address. Returns whether it changed.
    pub(crate) fn set(&self, member: MemberId, address: &str) -> bool {
        let mut places = self.places();
        if address.is_empty() || places.get(&member).is_some_and(|place| place.address == address) {
            return false;
        }
        places.insert(member, MemberAddress { address: address.to_owned(), resolved: None });
        true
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
        if let Ok(address) = place.address.parse() {
            return Ok(address);
        }
        let lookup = async { tokio::net::lookup_host(&place.address).await.map(|mut found| found.next()) };
        let found = match place.resolved {
            Some(last) => match tokio::time::timeout(LOOKUP_MAX, lookup).await {
                Ok(Ok(Some(found))) => found,
                _ => return Ok(last),
            },
            // The caller's deadline bounds it.
            None => match lookup.await {
                Ok(Some(found)) => found,
                Ok(None) => return Err(format!("{} resolves to nothing", place.address)),
                Err(error) => return Err(format!("resolve {}: {error}", place.address)),
            },
        };
        if let Some(known) = self.places().get_mut(&member)
            && known.address == place.address
        {
            known.resolved = Some(found);
        }
        Ok(found)
    }

    fn places(&self) -> MutexGuard<'_, BTreeMap<MemberId, MemberAddress>> {
        // Each change is one insertion: a panic elsewhere cannot leave it half done.
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_remembered_address_outlives_a_failed_look_up_until_the_member_has_another_name() {
        let (book, member) = (AddressBook::default(), MemberId(2));
        // Without a port the look-up fails before any name server is asked.
        book.learn(member, "m2.invalid");
        book.find(member).await.expect_err("it never resolved");
        let last = SocketAddr::from(([127, 0, 0, 1], 1));
        book.places().get_mut(&member).expect("a place").resolved = Some(last);
        for _ in 0..2 {
            assert_eq!(book.find(member).await, Ok(last));
        }
        assert!(book.set(member, "moved.invalid"));
        book.find(member).await.expect_err("that was the address of another name");
    }
}
