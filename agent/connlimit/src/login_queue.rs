//! The queue for login slots. It tracks which connections hold a slot, which wait for one, and which have held theirs too long
//! ("overdue"). It reads no clock: its user decides when a connection is overdue.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::slot_table::network;

/// Serves client networks (an IPv4 address or an IPv6 /64) round-robin, however many waiters each has. No network gets more than
/// three quarters of the slots.
#[derive(Debug)]
pub(crate) struct LoginQueue<T> {
    capacity: usize,
    max_per_network: usize,
    /// A counter that supplies connection IDs and round-robin positions.
    last_sequence: u64,
    holders: BTreeMap<u64, Holder<T>>,
    waiting_networks: BTreeMap<IpAddr, NetworkWaiters<T>>,
    /// The networks with waiters, in round-robin order.
    turns: BTreeMap<u64, IpAddr>,
}

#[derive(Debug)]
struct Holder<T> {
    network: IpAddr,
    /// It has held the slot too long, and is evicted as soon as an eligible connection waits.
    is_overdue: bool,
    /// The caller's handle for waking the connection.
    tag: T,
}

/// The waiting connections of one network.
#[derive(Debug)]
struct NetworkWaiters<T> {
    turn: u64,
    waiters: BTreeMap<u64, T>,
}

impl<T: Clone> LoginQueue<T> {
    pub(crate) fn new(capacity: usize) -> Self {
        let (holders, waiting_networks, turns) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { capacity, max_per_network: capacity - capacity / 4, last_sequence: 0, holders, waiting_networks, turns }
    }

    /// Grants a slot or queues the connection ([`LoginQueue::has_slot`]). Returns its ID, and the tags of the connections to wake.
    pub(crate) fn enqueue(&mut self, from: IpAddr, tag: T) -> (u64, Vec<T>) {
        let (id, from) = (self.next_sequence(), network(from.to_canonical()));
        if self.holders.len() < self.capacity && self.held_by(from) < self.max_per_network {
            self.holders.insert(id, Holder { network: from, is_overdue: false, tag });
            return (id, Vec::new());
        }
        let turn = self.next_sequence();
        let group = self.waiting_networks.entry(from).or_insert_with(|| NetworkWaiters { turn, waiters: BTreeMap::new() });
        self.turns.insert(group.turn, from);
        group.waiters.insert(id, tag);
        (id, self.assign_slots())
    }

    pub(crate) fn has_slot(&self, id: u64) -> bool {
        self.holders.contains_key(&id)
    }

    /// Allows a waiter to evict connection `id`, if the waiter is from the same network or from one with fewer slots. Returns the
    /// tags of the connections to wake.
    pub(crate) fn mark_overdue(&mut self, id: u64) -> Vec<T> {
        if let Some(holder) = self.holders.get_mut(&id) {
            holder.is_overdue = true;
        }
        self.assign_slots()
    }

    /// Releases the slot, or leaves the queue.
    pub(crate) fn release(&mut self, id: u64, from: IpAddr) -> Vec<T> {
        let from = network(from.to_canonical());
        if self.holders.remove(&id).is_none()
            && let Some(group) = self.waiting_networks.get_mut(&from)
        {
            group.waiters.remove(&id);
            if group.waiters.is_empty() {
                self.turns.remove(&group.turn);
                self.waiting_networks.remove(&from);
            }
        }
        self.assign_slots()
    }

    /// Grants slots until no eligible waiter is left. Returns the tags of the admitted and evicted connections.
    fn assign_slots(&mut self) -> Vec<T> {
        let mut woken = Vec::new();
        while !self.turns.is_empty() {
            let is_free = self.holders.len() < self.capacity;
            let next = self
                .turns
                .iter()
                .find(|(_, from)| is_free && self.held_by(**from) < self.max_per_network)
                .map(|(turn, _)| (*turn, None));
            let Some((turn, victim)) = next.or_else(|| self.next_eviction()) else { break };
            woken.extend(victim.and_then(|victim| self.holders.remove(&victim)).map(|victim| victim.tag));
            woken.extend(self.grant(turn));
        }
        woken
    }

    /// Finds the first waiting network that may evict an overdue connection. Returns that network's round-robin position, and the
    /// ID of the connection to evict.
    fn next_eviction(&self) -> Option<(u64, Option<u64>)> {
        self.holders.values().any(|holder| holder.is_overdue).then_some(())?;
        self.turns.iter().find_map(|(turn, from)| Some((*turn, Some(self.victim_for(*from)?))))
    }

    /// The holder to evict for a waiter's network: the oldest overdue one of the network with the most slots.
    fn victim_for(&self, waiter: IpAddr) -> Option<u64> {
        let own = self.held_by(waiter);
        let overdue = self.holders.iter().filter(|(_, holder)| holder.is_overdue);
        let eligible = overdue
            .filter(|(_, holder)| holder.network == waiter || own < self.max_per_network && own < self.held_by(holder.network));
        eligible.max_by_key(|(id, holder)| (self.held_by(holder.network), Reverse(**id))).map(|(id, _)| *id)
    }

    /// Grants a slot to the first waiter of the network that has this turn.
    fn grant(&mut self, turn: u64) -> Option<T> {
        let from = self.turns.remove(&turn)?;
        let turn = self.next_sequence();
        let group = self.waiting_networks.get_mut(&from)?;
        let (id, tag) = group.waiters.pop_first()?;
        if group.waiters.is_empty() {
            self.waiting_networks.remove(&from);
        } else {
            group.turn = turn;
            self.turns.insert(turn, from);
        }
        self.holders.insert(id, Holder { network: from, is_overdue: false, tag: tag.clone() });
        Some(tag)
    }

    /// Counts a network's slots. A linear scan suffices, because there are few.
    fn held_by(&self, from: IpAddr) -> usize {
        self.holders.values().filter(|holder| holder.network == from).count()
    }

    fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v4(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn networks_are_served_round_robin() {
        let mut queue = LoginQueue::new(1);
        let (mut holder, _) = queue.enqueue(v4(1), "first");
        for tag in ["a", "b", "c"] {
            queue.enqueue(v4(1), tag);
        }
        let (client, woken) = queue.enqueue(v4(2), "client");
        assert!(woken.is_empty() && !queue.has_slot(client));
        assert_eq!(queue.release(holder, v4(1)), ["a"]);
        holder = *queue.holders.keys().next().unwrap();
        assert_eq!(queue.release(holder, v4(1)), ["client"]);
        assert_eq!(queue.release(client, v4(2)), ["b"]);
    }

    #[test]
    fn overdue_login_loses_its_slot_only_if_another_client_is_waiting() {
        let mut queue = LoginQueue::new(2);
        let (slow, _) = queue.enqueue(v4(1), "slow");
        let (quick, _) = queue.enqueue(v4(1), "quick");
        assert!(queue.mark_overdue(slow).is_empty() && queue.has_slot(slow), "no eviction without a waiter");
        let (third, woken) = queue.enqueue(v4(1), "third");
        assert!(woken == ["slow", "third"] && queue.has_slot(third) && queue.has_slot(quick));
        let (fourth, woken) = queue.enqueue(v4(1), "fourth");
        assert!(woken.is_empty() && !queue.has_slot(fourth));
        assert_eq!(queue.mark_overdue(quick), ["quick", "fourth"]);
        assert!(queue.has_slot(fourth) && !queue.has_slot(quick));
    }

    #[test]
    fn one_network_cannot_take_all_slots() {
        let mut queue = LoginQueue::new(4);
        let flood: Vec<u64> = (0..9).map(|_| queue.enqueue(v4(1), "flood").0).collect();
        assert_eq!(flood.iter().filter(|id| queue.has_slot(**id)).count(), 3);
        let (client, woken) = queue.enqueue(v4(2), "client");
        assert!(queue.has_slot(client) && woken.is_empty());
        queue.mark_overdue(flood[0]);
        assert!(queue.has_slot(flood[3]) && !queue.has_slot(flood[0]));
    }

    #[test]
    fn eviction_prefers_the_network_with_the_most_slots() {
        let mut queue = LoginQueue::new(4);
        let (slow, _) = queue.enqueue(v4(2), "slow");
        let flood: Vec<u64> = (0..5).map(|_| queue.enqueue(v4(1), "flood").0).collect();
        assert!(queue.mark_overdue(slow).is_empty() && queue.has_slot(slow), "a flood does not evict another network's client");
        assert_eq!(queue.mark_overdue(flood[0]), ["flood", "flood"]);
        queue.mark_overdue(flood[1]);
        assert!(!queue.has_slot(flood[1]) && queue.has_slot(slow), "the flooding network evicts its own connection");
        queue.mark_overdue(flood[2]);
        let (other, _) = queue.enqueue(v4(3), "other");
        assert!(
            queue.has_slot(other) && queue.has_slot(slow) && !queue.has_slot(flood[2]),
            "the flooding network also yields a slot to other networks"
        );
    }

    #[test]
    fn random_operations_never_leave_a_client_waiting_for_a_slot_it_could_take() {
        for seed in 1..200_u64 {
            let (mut queue, mut rng) = (LoginQueue::new(4), seed);
            let mut draw = |below: u64| {
                rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (rng >> 33) % below
            };
            let mut all = vec![(0, v4(0))];
            for _ in 0..300 {
                let (id, from) = all[usize::try_from(draw(all.len() as u64)).unwrap()];
                match draw(4) {
                    0 => {
                        queue.release(id, from);
                    }
                    1 => {
                        queue.mark_overdue(id);
                    }
                    _ => {
                        let from = v4(u8::try_from(draw(4)).unwrap());
                        all.push((queue.enqueue(from, ()).0, from));
                    }
                }
                assert!(queue.holders.len() <= 4 && queue.turns.len() == queue.waiting_networks.len(), "{seed}");
                assert!(queue.holders.values().all(|holder| queue.held_by(holder.network) <= 3), "{seed}");
                assert!(queue.turns.iter().all(|(turn, from)| queue.waiting_networks[from].turn == *turn), "{seed}");
                for from in queue.waiting_networks.keys() {
                    assert!(
                        queue.holders.len() == 4 || queue.held_by(*from) == 3,
                        "{seed}: a client waits despite a free slot: {queue:?}"
                    );
                    assert_eq!(queue.victim_for(*from), None, "{seed}: a client waits despite an evictable holder: {queue:?}");
                }
            }
            for (id, from) in &all {
                queue.release(*id, *from);
            }
            assert!(queue.holders.is_empty() && queue.waiting_networks.is_empty() && queue.turns.is_empty(), "{seed}");
        }
    }
}
