//! Slot accounting and the choice of which connection to evict. Reads no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use crate::{Eviction, Limits};

/// IPv6 addresses are grouped by /64, because one client may own all of them.
const NETWORK_MASK: u128 = !0 << 64;

/// The open connections by ID, each with a caller-defined tag.
#[derive(Debug)]
pub(crate) struct SlotTable<T> {
    limits: Limits,
    /// A counter that supplies connection IDs and the order in which connections became idle.
    last_sequence: u64,
    slots: BTreeMap<u64, SlotEntry<T>>,
    per_address: BTreeMap<IpAddr, usize>,
    /// The IDs of each network's idle connections, keyed by when they became idle.
    idle: BTreeMap<IpAddr, BTreeMap<u64, u64>>,
    /// Networks ordered by their number of idle connections, then by the longest idle time.
    eviction_order: BTreeSet<EvictionRank>,
}

type EvictionRank = (usize, Reverse<u64>, IpAddr);

#[derive(Debug)]
struct SlotEntry<T> {
    address: IpAddr,
    idle_since: Option<u64>,
    tag: T,
}

impl<T> SlotTable<T> {
    pub(crate) fn new(limits: Limits) -> Self {
        let (slots, per_address) = (BTreeMap::new(), BTreeMap::new());
        Self { limits, last_sequence: 0, slots, per_address, idle: BTreeMap::new(), eviction_order: BTreeSet::new() }
    }

    /// Returns the new connection's ID and the tag of the evicted one, or `None` if no slot is available.
    pub(crate) fn acquire(&mut self, from: IpAddr, tag: T) -> Option<(u64, Option<T>)> {
        let from = from.to_canonical();
        let victim = if self.per_address.get(&from).is_some_and(|count| *count >= self.limits.each) {
            Some(self.address_victim(from)?)
        } else if self.slots.len() >= self.limits.all {
            Some(self.global_victim(network(from))?)
        } else {
            None
        };
        let evicted = victim.and_then(|id| self.release(id));
        let id = self.next_sequence();
        self.slots.insert(id, SlotEntry { address: from, idle_since: None, tag });
        *self.per_address.entry(from).or_default() += 1;
        self.set_idle(id);
        Some((id, evicted))
    }

    /// Marks the connection as idle from now on, so that it can be evicted. Does nothing if its slot was released.
    pub(crate) fn set_idle(&mut self, id: u64) {
        self.set_active(id);
        let now = self.next_sequence();
        let Some(slot) = self.slots.get_mut(&id) else { return };
        slot.idle_since = Some(now);
        let network = network(slot.address);
        self.update_idle(network, |idle| {
            idle.insert(now, id);
        });
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.slots.contains_key(&id)
    }

    pub(crate) fn set_active(&mut self, id: u64) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        let Some(since) = slot.idle_since.take() else { return };
        let network = network(slot.address);
        self.update_idle(network, |idle| {
            idle.remove(&since);
        });
    }

    /// Returns the slot's tag, unless it was already released.
    pub(crate) fn release(&mut self, id: u64) -> Option<T> {
        self.set_active(id);
        let slot = self.slots.remove(&id)?;
        if let Some(count) = self.per_address.get_mut(&slot.address) {
            *count -= 1;
            if *count == 0 {
                self.per_address.remove(&slot.address);
            }
        }
        Some(slot.tag)
    }

    /// The longest idle connection of this address, if the policy allows its eviction.
    fn address_victim(&self, from: IpAddr) -> Option<u64> {
        let idle = self.idle.get(&network(from))?;
        if self.limits.yields == Eviction::Newest {
            return None;
        }
        idle.values().find(|id| self.slots.get(id).is_some_and(|slot| slot.address == from)).copied()
    }

    /// The longest idle connection of the network with the most idle connections, if the `requester` network may evict it.
    fn global_victim(&self, requester: IpAddr) -> Option<u64> {
        let (most, _, network) = self.eviction_order.last()?;
        let own = self.idle.get(&requester).map_or(0, BTreeMap::len);
        if self.limits.yields == Eviction::Newest && *most <= own + 1 {
            return None;
        }
        self.idle.get(network)?.values().next().copied()
    }

    fn update_idle(&mut self, network: IpAddr, change: impl FnOnce(&mut BTreeMap<u64, u64>)) {
        let idle = self.idle.entry(network).or_default();
        let before = eviction_rank(network, idle);
        change(idle);
        let after = eviction_rank(network, idle);
        if idle.is_empty() {
            self.idle.remove(&network);
        }
        if let Some(before) = before {
            self.eviction_order.remove(&before);
        }
        self.eviction_order.extend(after);
    }

    fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }
}

fn eviction_rank(network: IpAddr, idle: &BTreeMap<u64, u64>) -> Option<EvictionRank> {
    idle.keys().next().map(|since| (idle.len(), Reverse(*since), network))
}

/// The client network of `address`: an IPv4 address itself, or the /64 prefix of an IPv6 address.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & NETWORK_MASK).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(all: usize, each: usize, yields: Eviction) -> SlotTable<&'static str> {
        SlotTable::new(Limits { all, each, yields })
    }

    fn v4(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn address_at_its_limit_evicts_only_its_own_connections() {
        let mut table = table(10, 3, Eviction::Oldest);
        table.acquire(v4(1), "scraper").unwrap();
        for tag in ["a", "b", "c"] {
            assert_eq!(table.acquire(v4(2), tag).unwrap().1, None);
        }
        assert_eq!(table.acquire(v4(2), "d").unwrap().1, Some("a"));
        assert_eq!(table.acquire(v4(2), "e").unwrap().1, Some("b"));
        assert_eq!(table.slots.len(), 4);
    }

    #[test]
    fn full_table_evicts_from_the_network_with_most_idle_connections() {
        let mut table = table(4, 4, Eviction::Oldest);
        table.acquire(v4(1), "old, and alone").unwrap();
        for last in 1..=3_u16 {
            table.acquire(IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last]), "of one network").unwrap();
        }
        assert_eq!(table.acquire(v4(3), "probe").unwrap().1, Some("of one network"));
        assert_eq!(table.acquire(v4(4), "probe").unwrap().1, Some("of one network"));
        // With one connection per network, the oldest is evicted, never the newest.
        assert_eq!(table.acquire(v4(255), "probe").unwrap().1, Some("old, and alone"));
        assert_eq!(table.acquire(v4(9), "probe").unwrap().1, Some("of one network"));
    }

    #[test]
    fn active_connection_is_never_evicted() {
        let mut table = table(2, 2, Eviction::Oldest);
        let (first, _) = table.acquire(v4(1), "first").unwrap();
        let (second, _) = table.acquire(v4(1), "second").unwrap();
        table.set_active(first);
        assert_eq!(table.acquire(v4(1), "third").unwrap().1, Some("second"));
        table.set_idle(second);
        table.set_idle(first);
        // `first` became idle after "third".
        assert_eq!(table.acquire(v4(1), "fourth").unwrap().1, Some("third"));
        let mut full = self::table(1, 1, Eviction::Oldest);
        let (only, _) = full.acquire(v4(1), "only").unwrap();
        full.set_active(only);
        assert!(full.acquire(v4(1), "next").is_none() && full.acquire(v4(2), "next").is_none());
    }

    #[test]
    fn reject_newest_policy_evicts_only_for_a_network_with_fewer_slots() {
        let mut table = table(4, 4, Eviction::Newest);
        for tag in ["a", "b", "c", "d"] {
            table.acquire(v4(1), tag).unwrap();
        }
        assert!(table.acquire(v4(1), "e").is_none());
        assert_eq!(table.acquire(v4(2), "f").unwrap().1, Some("a"));
        assert_eq!(table.acquire(v4(2), "g").unwrap().1, Some("b"));
        assert!(table.acquire(v4(2), "h").is_none(), "no eviction when both networks hold two slots");
    }

    #[test]
    fn random_operations_respect_limits_and_leak_no_slot() {
        for (seed, yields) in (1..200_u64).flat_map(|seed| [(seed, Eviction::Oldest), (seed, Eviction::Newest)]) {
            let (mut table, mut rng) = (SlotTable::new(Limits { all: 7, each: 3, yields }), seed);
            let mut draw = |below: u64| {
                rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (rng >> 33) % below
            };
            let mut ids = vec![0];
            for _ in 0..300 {
                let id = ids[usize::try_from(draw(ids.len() as u64)).unwrap()];
                match draw(4) {
                    0 => {
                        table.release(id);
                    }
                    1 => table.set_active(id),
                    2 => table.set_idle(id),
                    _ => ids.extend(table.acquire(v4(u8::try_from(draw(5)).unwrap()), ()).map(|(id, _)| id)),
                }
                assert!(table.slots.len() <= 7 && table.per_address.values().all(|count| (1..=3).contains(count)), "{seed}");
                assert_eq!(table.per_address.values().sum::<usize>(), table.slots.len(), "{seed}");
                let idle = table.slots.values().filter(|slot| slot.idle_since.is_some()).count();
                assert_eq!(table.idle.values().map(BTreeMap::len).sum::<usize>(), idle, "{seed}");
                assert_eq!(table.eviction_order.iter().map(|(count, ..)| count).sum::<usize>(), idle, "{seed}");
            }
            for id in &ids {
                table.release(*id);
            }
            assert!(
                table.slots.is_empty()
                    && table.per_address.is_empty()
                    && table.idle.is_empty()
                    && table.eviction_order.is_empty(),
                "{seed}"
            );
        }
    }
}
