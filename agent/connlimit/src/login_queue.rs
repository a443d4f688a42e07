//! The queue for login slots: tracks holders, waiters and overdue holders. Reads no clock.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::slot_table::network;

/// Seats, and the line for them. Networks take turns in it, however many of one stand there, and none has more than three quarters of the
/// seats.
#[derive(Debug)]
pub(crate) struct LoginQueue<T> {
    seats: usize,
    /// Of one network.
    each: usize,
    /// Counts what happens, in place of time.
    now: u64,
    seated: BTreeMap<u64, Seated<T>>,
    groups: BTreeMap<IpAddr, Group<T>>,
    turns: BTreeMap<u64, IpAddr>,
}

#[derive(Debug)]
struct Seated<T> {
    from: IpAddr,
    /// For too long: gives way as soon as somebody who may sit there stands in line.
    is_late: bool,
    tag: T,
}

/// Who stands in line, of one network.
#[derive(Debug)]
struct Group<T> {
    turn: u64,
    people: BTreeMap<u64, T>,
}

// === impl LoginQueue ===

impl<T: Clone> LoginQueue<T> {
    pub(crate) fn new(seats: usize) -> Self {
        let (seated, groups, turns) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { seats, each: seats - seats / 4, now: 0, seated, groups, turns }
    }

    /// The newcomer's number. It sits, or stands in line ([`LoginQueue::sits`]). The tags are of those for whom that changes something.
    pub(crate) fn enter(&mut self, from: IpAddr, tag: T) -> (u64, Vec<T>) {
        let (number, from) = (self.tick(), network(from.to_canonical()));
        if self.seated.len() < self.seats && self.of(from) < self.each {
            self.seated.insert(number, Seated { from, is_late: false, tag });
            return (number, Vec::new());
        }
        let turn = self.tick();
        let group = self.groups.entry(from).or_insert_with(|| Group { turn, people: BTreeMap::new() });
        self.turns.insert(group.turn, from);
        group.people.insert(number, tag);
        (number, self.settle())
    }

    pub(crate) fn sits(&self, number: u64) -> bool {
        self.seated.contains_key(&number)
    }

    /// It has sat for too long: it gives way as soon as somebody of its own network stands in line, or of one that has fewer seats.
    pub(crate) fn overstay(&mut self, number: u64) -> Vec<T> {
        if let Some(one) = self.seated.get_mut(&number) {
            one.is_late = true;
        }
        self.settle()
    }

    /// Gives up a seat, or a place in line.
    pub(crate) fn leave(&mut self, number: u64, from: IpAddr) -> Vec<T> {
        let from = network(from.to_canonical());
        if self.seated.remove(&number).is_none()
            && let Some(group) = self.groups.get_mut(&from)
        {
            group.people.remove(&number);
            if group.people.is_empty() {
                self.turns.remove(&group.turn);
                self.groups.remove(&from);
            }
        }
        self.settle()
    }

    /// Until nobody stands in line who may sit. The tags of those who sat down or gave way.
    fn settle(&mut self) -> Vec<T> {
        let mut told = Vec::new();
        while !self.turns.is_empty() {
            let is_free = self.seated.len() < self.seats;
            let next = self.turns.iter().find(|(_, from)| is_free && self.of(**from) < self.each).map(|(turn, _)| (*turn, None));
            let Some((turn, gone)) = next.or_else(|| self.exchange()) else { break };
            told.extend(gone.and_then(|gone| self.seated.remove(&gone)).map(|gone| gone.tag));
            told.extend(self.seat(turn));
        }
        told
    }

    /// Whose turn it is, and who has to make room.
    fn exchange(&self) -> Option<(u64, Option<u64>)> {
        self.seated.values().any(|one| one.is_late).then_some(())?;
        self.turns.iter().find_map(|(turn, from)| Some((*turn, Some(self.gives_way(*from)?))))
    }

    /// Who has to make room for a newcomer of this network: the one that has sat longest of whichever has most seats.
    fn gives_way(&self, newcomer: IpAddr) -> Option<u64> {
        let own = self.of(newcomer);
        let late = self.seated.iter().filter(|(_, one)| one.is_late);
        let may = late.filter(|(_, one)| one.from == newcomer || own < self.each && own < self.of(one.from));
        may.max_by_key(|(number, one)| (self.of(one.from), Reverse(**number))).map(|(number, _)| *number)
    }

    /// The first in line of the network whose turn this is.
    fn seat(&mut self, turn: u64) -> Option<T> {
        let from = self.turns.remove(&turn)?;
        let turn = self.tick();
        let group = self.groups.get_mut(&from)?;
        let (number, tag) = group.people.pop_first()?;
        if group.people.is_empty() {
            self.groups.remove(&from);
        } else {
            group.turn = turn;
            self.turns.insert(turn, from);
        }
        self.seated.insert(number, Seated { from, is_late: false, tag: tag.clone() });
        Some(tag)
    }

    /// How many of a network sit. There are few seats.
    fn of(&self, from: IpAddr) -> usize {
        self.seated.values().filter(|one| one.from == from).count()
    }

    fn tick(&mut self) -> u64 {
        self.now += 1;
        self.now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v4(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn networks_take_turns_however_many_of_one_stand_in_line() {
        let mut line = LoginQueue::new(1);
        let (mut sits, _) = line.enter(v4(1), "first");
        for tag in ["a", "b", "c"] {
            line.enter(v4(1), tag);
        }
        let (client, told) = line.enter(v4(2), "client");
        assert!(told.is_empty() && !line.sits(client));
        assert_eq!(line.leave(sits, v4(1)), ["a"]);
        sits = *line.seated.keys().next().unwrap();
        assert_eq!(line.leave(sits, v4(1)), ["client"]);
        assert_eq!(line.leave(client, v4(2)), ["b"]);
    }

    #[test]
    fn who_sits_too_long_gives_way_when_somebody_waits_and_not_before() {
        let mut line = LoginQueue::new(2);
        let (slow, _) = line.enter(v4(1), "slow");
        let (quick, _) = line.enter(v4(1), "quick");
        assert!(line.overstay(slow).is_empty() && line.sits(slow), "nobody waits");
        let (third, told) = line.enter(v4(1), "third");
        assert!(told == ["slow", "third"] && line.sits(third) && line.sits(quick));
        let (fourth, told) = line.enter(v4(1), "fourth");
        assert!(told.is_empty() && !line.sits(fourth));
        assert_eq!(line.overstay(quick), ["quick", "fourth"]);
        assert!(line.sits(fourth) && !line.sits(quick));
    }

    #[test]
    fn one_network_leaves_seats_for_others() {
        let mut line = LoginQueue::new(4);
        let flood: Vec<u64> = (0..9).map(|_| line.enter(v4(1), "flood").0).collect();
        assert_eq!(flood.iter().filter(|number| line.sits(**number)).count(), 3);
        let (client, told) = line.enter(v4(2), "client");
        assert!(line.sits(client) && told.is_empty());
        line.overstay(flood[0]);
        assert!(line.sits(flood[3]) && !line.sits(flood[0]));
    }

    #[test]
    fn a_slow_client_gives_way_to_those_of_its_own_before_others_and_to_nobody_who_has_more() {
        let mut line = LoginQueue::new(4);
        let (slow, _) = line.enter(v4(2), "slow");
        let flood: Vec<u64> = (0..5).map(|_| line.enter(v4(1), "flood").0).collect();
        assert!(line.overstay(slow).is_empty() && line.sits(slow), "a flood does not take it");
        assert_eq!(line.overstay(flood[0]), ["flood", "flood"]);
        line.overstay(flood[1]);
        assert!(!line.sits(flood[1]) && line.sits(slow), "the flood makes room for its own");
        line.overstay(flood[2]);
        let (other, _) = line.enter(v4(3), "other");
        assert!(line.sits(other) && line.sits(slow) && !line.sits(flood[2]), "and for others");
    }

    /// Any order of events, by a seed.
    #[test]
    fn nobody_stands_in_line_who_could_sit() {
        for seed in 1..200_u64 {
            let (mut line, mut drawn) = (LoginQueue::new(4), seed);
            let mut draw = |below: u64| {
                drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                (drawn >> 33) % below
            };
            let mut all = vec![(0, v4(0))];
            for _ in 0..300 {
                let (number, from) = all[usize::try_from(draw(all.len() as u64)).unwrap()];
                match draw(4) {
                    0 => {
                        line.leave(number, from);
                    }
                    1 => {
                        line.overstay(number);
                    }
                    _ => {
                        let from = v4(u8::try_from(draw(4)).unwrap());
                        all.push((line.enter(from, ()).0, from));
                    }
                }
                assert!(line.seated.len() <= 4 && line.turns.len() == line.groups.len(), "{seed}");
                assert!(line.seated.values().all(|one| line.of(one.from) <= 3), "{seed}");
                assert!(line.turns.iter().all(|(turn, from)| line.groups[from].turn == *turn), "{seed}");
                for from in line.groups.keys() {
                    assert!(line.seated.len() == 4 || line.of(*from) == 3, "{seed}: there was a seat: {line:?}");
                    assert_eq!(line.gives_way(*from), None, "{seed}: somebody gives way: {line:?}");
                }
            }
            for (number, from) in &all {
                line.leave(*number, *from);
            }
            assert!(line.seated.is_empty() && line.groups.is_empty() && line.turns.is_empty(), "{seed}");
        }
    }
}
