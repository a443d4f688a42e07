//! Slot accounting and the choice of which connection to evict. Reads no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use crate::{Limits, Yields};

/// Bits of an IPv6 address that name a network: whoever has one of its addresses may have all of them.
const NETWORK: u128 = !0 << 64;

/// Guests with their tags.
#[derive(Debug)]
pub(crate) struct SlotTable<T> {
    limits: Limits,
    /// Counts what happens, in place of time.
    now: u64,
    guests: BTreeMap<u64, Occupant<T>>,
    /// How many of each address.
    each: BTreeMap<IpAddr, usize>,
    /// The idle ones of each network, by when they began to be idle.
    idle: BTreeMap<IpAddr, BTreeMap<u64, u64>>,
    /// Networks with idle guests: by their number, then by the longest idle one.
    ranks: BTreeSet<Rank>,
}

type Rank = (usize, Reverse<u64>, IpAddr);

#[derive(Debug)]
struct Occupant<T> {
    from: IpAddr,
    idle_since: Option<u64>,
    tag: T,
}

// === impl SlotTable ===

impl<T> SlotTable<T> {
    pub(crate) fn new(limits: Limits) -> Self {
        let (guests, each) = (BTreeMap::new(), BTreeMap::new());
        Self { limits, now: 0, guests, each, idle: BTreeMap::new(), ranks: BTreeSet::new() }
    }

    /// The newcomer's number, and the tag of who gives way to it. `None`: there is no place.
    pub(crate) fn enter(&mut self, from: IpAddr, tag: T) -> Option<(u64, Option<T>)> {
        let from = from.to_canonical();
        let gives_way = if self.each.get(&from).is_some_and(|count| *count >= self.limits.each) {
            Some(self.oldest_of(from)?)
        } else if self.guests.len() >= self.limits.all {
            Some(self.oldest_of_most(network(from))?)
        } else {
            None
        };
        let gone = gives_way.and_then(|number| self.leave(number));
        let number = self.tick();
        self.guests.insert(number, Occupant { from, idle_since: None, tag });
        *self.each.entry(from).or_default() += 1;
        self.rest(number);
        Some((number, gone))
    }

    /// Idle from now on. One that has left stays away.
    pub(crate) fn rest(&mut self, number: u64) {
        self.stay(number);
        let now = self.tick();
        let Some(guest) = self.guests.get_mut(&number) else { return };
        guest.idle_since = Some(now);
        let network = network(guest.from);
        self.change(network, |idle| {
            idle.insert(now, number);
        });
    }

    pub(crate) fn has(&self, number: u64) -> bool {
        self.guests.contains_key(&number)
    }

    /// Not idle any more.
    pub(crate) fn stay(&mut self, number: u64) {
        let Some(guest) = self.guests.get_mut(&number) else { return };
        let Some(since) = guest.idle_since.take() else { return };
        let network = network(guest.from);
        self.change(network, |idle| {
            idle.remove(&since);
        });
    }

    /// Frees a place; its tag, if it was taken still.
    pub(crate) fn leave(&mut self, number: u64) -> Option<T> {
        self.stay(number);
        let guest = self.guests.remove(&number)?;
        if let Some(count) = self.each.get_mut(&guest.from) {
            *count -= 1;
            if *count == 0 {
                self.each.remove(&guest.from);
            }
        }
        Some(guest.tag)
    }

    /// The longest idle guest of an address.
    fn oldest_of(&self, from: IpAddr) -> Option<u64> {
        let idle = self.idle.get(&network(from))?;
        if self.limits.yields == Yields::Newest {
            return None;
        }
        idle.values().find(|number| self.guests.get(number).is_some_and(|guest| guest.from == from)).copied()
    }

    /// The longest idle guest of the network that has most of them, if one of `newcomer` may take its place.
    fn oldest_of_most(&self, newcomer: IpAddr) -> Option<u64> {
        let (most, _, network) = self.ranks.last()?;
        let own = self.idle.get(&newcomer).map_or(0, BTreeMap::len);
        if self.limits.yields == Yields::Newest && *most <= own + 1 {
            return None;
        }
        self.idle.get(network)?.values().next().copied()
    }

    fn change(&mut self, network: IpAddr, change: impl FnOnce(&mut BTreeMap<u64, u64>)) {
        let idle = self.idle.entry(network).or_default();
        let before = rank(network, idle);
        change(idle);
        let after = rank(network, idle);
        if idle.is_empty() {
            self.idle.remove(&network);
        }
        if let Some(before) = before {
            self.ranks.remove(&before);
        }
        self.ranks.extend(after);
    }

    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }
}

fn rank(network: IpAddr, idle: &BTreeMap<u64, u64>) -> Option<Rank> {
    idle.keys().next().map(|since| (idle.len(), Reverse(*since), network))
}

/// Who may be one and the same.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & NETWORK).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn book(all: usize, each: usize, yields: Yields) -> SlotTable<&'static str> {
        SlotTable::new(Limits { all, each, yields })
    }

    fn v4(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn one_address_fills_its_own_places_and_takes_none_of_others() {
        let mut book = book(10, 3, Yields::Oldest);
        book.enter(v4(1), "scraper").unwrap();
        for tag in ["a", "b", "c"] {
            assert_eq!(book.enter(v4(2), tag).unwrap().1, None);
        }
        assert_eq!(book.enter(v4(2), "d").unwrap().1, Some("a"));
        assert_eq!(book.enter(v4(2), "e").unwrap().1, Some("b"));
        assert_eq!(book.guests.len(), 4);
    }

    #[test]
    fn at_the_limit_the_network_with_most_idle_connections_gives_way() {
        let mut book = book(4, 4, Yields::Oldest);
        book.enter(v4(1), "old, and alone").unwrap();
        for last in 1..=3_u16 {
            book.enter(IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last]), "of one network").unwrap();
        }
        assert_eq!(book.enter(v4(3), "probe").unwrap().1, Some("of one network"));
        assert_eq!(book.enter(v4(4), "probe").unwrap().1, Some("of one network"));
        // One each: the oldest, never the one that has only just come.
        assert_eq!(book.enter(v4(255), "probe").unwrap().1, Some("old, and alone"));
        assert_eq!(book.enter(v4(9), "probe").unwrap().1, Some("of one network"));
    }

    #[test]
    fn whoever_is_at_work_keeps_its_place() {
        let mut book = book(2, 2, Yields::Oldest);
        let (first, _) = book.enter(v4(1), "first").unwrap();
        let (second, _) = book.enter(v4(1), "second").unwrap();
        book.stay(first);
        assert_eq!(book.enter(v4(1), "third").unwrap().1, Some("second"));
        book.rest(second);
        book.rest(first);
        // It has rested later than the third.
        assert_eq!(book.enter(v4(1), "fourth").unwrap().1, Some("third"));
        let mut full = self::book(1, 1, Yields::Oldest);
        let (only, _) = full.enter(v4(1), "only").unwrap();
        full.stay(only);
        assert!(full.enter(v4(1), "next").is_none() && full.enter(v4(2), "next").is_none());
    }

    #[test]
    fn clients_that_wait_give_way_only_to_those_who_have_fewer() {
        let mut book = book(4, 4, Yields::Newest);
        for tag in ["a", "b", "c", "d"] {
            book.enter(v4(1), tag).unwrap();
        }
        assert!(book.enter(v4(1), "e").is_none());
        assert_eq!(book.enter(v4(2), "f").unwrap().1, Some("a"));
        assert_eq!(book.enter(v4(2), "g").unwrap().1, Some("b"));
        assert!(book.enter(v4(2), "h").is_none(), "two each");
    }

    /// Any order of events, by a seed.
    #[test]
    fn no_limit_is_passed_and_no_place_is_lost() {
        for (seed, yields) in (1..200_u64).flat_map(|seed| [(seed, Yields::Oldest), (seed, Yields::Newest)]) {
            let (mut book, mut drawn) = (SlotTable::new(Limits { all: 7, each: 3, yields }), seed);
            let mut draw = |below: u64| {
                drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (drawn >> 33) % below
            };
            let mut numbers = vec![0];
            for _ in 0..300 {
                let number = numbers[usize::try_from(draw(numbers.len() as u64)).unwrap()];
                match draw(4) {
                    0 => {
                        book.leave(number);
                    }
                    1 => book.stay(number),
                    2 => book.rest(number),
                    _ => numbers.extend(book.enter(v4(u8::try_from(draw(5)).unwrap()), ()).map(|(number, _)| number)),
                }
                assert!(book.guests.len() <= 7 && book.each.values().all(|count| (1..=3).contains(count)), "{seed}");
                assert_eq!(book.each.values().sum::<usize>(), book.guests.len(), "{seed}");
                let idle = book.guests.values().filter(|guest| guest.idle_since.is_some()).count();
                assert_eq!(book.idle.values().map(BTreeMap::len).sum::<usize>(), idle, "{seed}");
                assert_eq!(book.ranks.iter().map(|(count, ..)| count).sum::<usize>(), idle, "{seed}");
            }
            for number in &numbers {
                book.leave(*number);
            }
            assert!(book.guests.is_empty() && book.each.is_empty() && book.idle.is_empty() && book.ranks.is_empty(), "{seed}");
        }
    }
}
