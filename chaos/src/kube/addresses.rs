//! Records which member had which pod IP address over time. The log of test writes identifies a PostgreSQL server by its address,
//! but pods can swap addresses after a power cut.

use std::collections::BTreeMap;

/// Snapshots of the members' addresses, oldest first. Each has its start time, in ns since the log of test writes began, and a
/// map from numeric IP address to member ID.
#[derive(Debug, Default)]
pub(super) struct AddressHistory(Vec<(u64, BTreeMap<u64, u64>)>);

impl AddressHistory {
    /// Records which member has each address after the fault that was injected at `since_ns`.
    pub(super) fn record(&mut self, since_ns: u64, owners: BTreeMap<u64, u64>) {
        self.0.push((since_ns, owners));
    }

    /// The member that had `address` at `at_ns`, according to the latest snapshot up to that time that lists the address. If
    /// there is none, the first later snapshot that lists it is used.
    pub(super) fn owner(&self, address: u64, at_ns: u64) -> Option<u64> {
        let (earlier, later) = self.0.split_at(self.0.partition_point(|(since, _)| *since <= at_ns));
        earlier.iter().rev().chain(later).find_map(|(_, owners)| owners.get(&address).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_address_resolves_to_the_member_that_had_it_at_the_given_time() {
        let mut addresses = AddressHistory::default();
        addresses.record(0, BTreeMap::from([(7, 1), (8, 2)]));
        addresses.record(100, BTreeMap::from([(7, 2), (9, 1)]));
        assert_eq!(
            [(7, 99), (7, 100), (8, 150), (9, 99)].map(|(address, at)| addresses.owner(address, at)),
            [Some(1), Some(2), Some(2), Some(1)]
        );
    }
}
