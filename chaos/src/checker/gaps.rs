//! Finds write outages as clients see them: the gaps between acknowledged writes.

use crate::record::Ack;

/// A period without acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The time of the last ack before the gap, or of the fault if there was no ack.
    pub from_ns: u64,
    /// The time of the first ack after the gap. `None` if writes have not resumed.
    pub to_ns: Option<u64>,
    /// The member that acknowledged before the gap, or 0.
    pub member_before: u64,
    /// The member that acknowledged after the gap, or 0.
    pub member_after: u64,
}

impl Gap {
    /// The length in milliseconds. An open gap is measured up to `now_ns`.
    #[must_use]
    pub fn duration_ms(&self, now_ns: u64) -> f64 {
        self.to_ns.unwrap_or(now_ns).saturating_sub(self.from_ns) as f64 / 1e6
    }
}

/// The longest gap that ends after `fault_ns` or is still open at `now_ns`. `acks` must be sorted by time.
#[must_use]
pub fn largest_gap(acks: &[Ack], fault_ns: u64, now_ns: u64) -> Gap {
    largest_gap_where(acks, fault_ns, now_ns, |_, _| true)
}

/// Like [`largest_gap`], but only among gaps for which `filter(member before, member after)` is true.
#[must_use]
pub fn largest_gap_where(acks: &[Ack], fault_ns: u64, now_ns: u64, filter: impl Fn(u64, u64) -> bool) -> Gap {
    let mut worst = Gap { from_ns: now_ns, to_ns: Some(now_ns), member_before: 0, member_after: 0 };
    let mut consider = |gap: Gap| {
        if gap.duration_ms(now_ns) > worst.duration_ms(now_ns) && filter(gap.member_before, gap.member_after) {
            worst = gap;
        }
    };
    for pair in acks.windows(2) {
        if pair[1].at_ns > fault_ns {
            consider(Gap {
                from_ns: pair[0].at_ns,
                to_ns: Some(pair[1].at_ns),
                member_before: pair[0].member,
                member_after: pair[1].member,
            });
        }
    }
    let last = acks.last().map_or((fault_ns, 0), |ack| (ack.at_ns, ack.member));
    consider(Gap { from_ns: last.0, to_ns: None, member_before: last.1, member_after: 0 });
    worst
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acks(times: &[(u64, u64)]) -> Vec<Ack> {
        times.iter().map(|(ms, member)| Ack { at_ns: ms * 1_000_000, member: *member, writer: 0 }).collect()
    }

    #[test]
    fn gap_starts_at_the_last_ack_before_the_fault() {
        let acks = acks(&[(0, 1), (2, 1), (4, 1), (60, 2), (62, 2)]);
        let gap = largest_gap(&acks, 5_000_000, 62_000_000);
        assert_eq!((gap.duration_ms(62_000_000), gap.member_before, gap.member_after), (56.0, 1, 2));
    }

    #[test]
    fn a_gap_before_the_fault_does_not_count() {
        let acks = acks(&[(0, 1), (500, 1), (502, 1), (520, 2), (522, 2)]);
        assert_eq!(largest_gap(&acks, 503_000_000, 522_000_000).duration_ms(0), 18.0);
    }

    #[test]
    fn ongoing_write_gap_is_measured_to_the_end_of_the_observation() {
        let acks = acks(&[(0, 1), (2, 1)]);
        let gap = largest_gap(&acks, 3_000_000, 5_000_000_000);
        assert_eq!((gap.to_ns, gap.duration_ms(5_000_000_000)), (None, 4998.0));
    }

    #[test]
    fn without_acks_the_gap_starts_at_the_fault() {
        assert_eq!(largest_gap(&[], 1_000_000, 3_000_000).duration_ms(3_000_000), 2.0);
    }

    #[test]
    fn failover_gap_is_distinguished_from_a_longer_stall() {
        let acks = acks(&[(0, 1), (50, 2), (52, 2), (300, 2)]);
        let failover = largest_gap_where(&acks, 1, 300_000_000, |before, after| before != after && after != 0);
        assert_eq!(failover.duration_ms(0), 50.0);
    }
}
