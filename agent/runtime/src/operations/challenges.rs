//! Makes a host proof valid for one request to one agent, so that an intercepted request cannot be replayed. No I/O.
//!
//! Issuing a challenge stores nothing, so a viewer who asks for many cannot displace an administrator's.

use std::collections::BTreeSet;
use std::time::Duration;

const LIFETIME_MS: u128 = 60_000;

pub(super) struct Challenges {
    /// Differs between agents and between their starts.
    process: String,
    issued: u64,
    /// The time and the number of each challenge that was answered and has not expired.
    answered: BTreeSet<(u128, u64)>,
}

impl Challenges {
    pub(super) fn new(process: String) -> Self {
        Self { process, issued: 0, answered: BTreeSet::new() }
    }

    pub(super) fn issue(&mut self, now: Duration) -> String {
        self.issued += 1;
        format!("{} {} {}", self.process, now.as_millis(), self.issued)
    }

    /// Call it only for a valid proof. Returns whether its challenge is this agent's, recent and unanswered.
    pub(super) fn redeem(&mut self, challenge: &str, now: Duration) -> bool {
        let is_recent = |at_ms: u128| now.as_millis().checked_sub(at_ms).is_some_and(|age| age <= LIFETIME_MS);
        self.answered.retain(|(at_ms, _)| is_recent(*at_ms));
        let parse = || {
            let (at_ms, number) = challenge.strip_prefix(&self.process)?.trim_start().split_once(' ')?;
            Some((at_ms.parse().ok()?, number.parse().ok()?))
        };
        parse().is_some_and(|(at_ms, number)| is_recent(at_ms) && self.answered.insert((at_ms, number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenge_counts_once_at_its_own_agent_and_for_a_minute() {
        let ([mut own, mut other], at) = (["own", "other"].map(|name| Challenges::new(name.to_owned())), Duration::from_secs);
        let [first, second] = [(); 2].map(|()| own.issue(at(10)));
        let results =
            [other.redeem(&first, at(11)), own.redeem(&first, at(11)), own.redeem(&first, at(12)), own.redeem(&second, at(71))];
        assert_eq!(results, [false, true, false, false]);
    }
}
