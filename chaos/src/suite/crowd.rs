//! What many clients notice of a fault. They all log in at once, and which place one of them has among the others is luck.

use std::collections::BTreeMap;

use crate::checker::largest_gap;
use crate::record::Ack;
use crate::workload::CLIENTS;

/// Milliseconds by their names, of `acks` sorted by time; none without clients.
///
/// * `nobody writes`: the longest time without any acknowledgement.
/// * `middle client`: the median of each client's longest such time.
/// * `logins alone`: the median wait for the first one when they all came to a healthy cluster, at `came_ns`.
pub(super) fn waits(acks: &[Ack], came_ns: Option<u64>, fault_ns: u64, now_ns: u64) -> Vec<(String, f64)> {
    let mut clients: BTreeMap<u32, Vec<Ack>> = BTreeMap::new();
    for ack in acks.iter().filter(|ack| ack.writer >= CLIENTS) {
        clients.entry(ack.writer).or_default().push(*ack);
    }
    let gap = |acks: &[Ack]| largest_gap(acks, fault_ns, now_ns).ms(now_ns);
    let login = |acks: &Vec<Ack>| Some(acks.first()?.at_ns.saturating_sub(came_ns?) as f64 / 1e6);
    let all = [
        ("nobody writes", (!clients.is_empty()).then(|| gap(acks))),
        ("middle client", median(clients.values().map(|acks| gap(acks)).collect())),
        ("logins alone", median(clients.values().filter_map(login).collect())),
    ];
    all.into_iter().filter_map(|(name, ms)| Some((name.to_owned(), ms?))).collect()
}

fn median(mut all: Vec<f64>) -> Option<f64> {
    all.sort_unstable_by(f64::total_cmp);
    all.get(all.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn the_first_client_ends_the_silence_and_the_middle_one_speaks_for_all() {
        let times = [11, 15, 30, 100, 100, 100, 150, 170, 200];
        let acks: Vec<Ack> = (0..).zip(times).map(|(n, ms)| Ack { at_ns: ms * MS, member: 1, writer: CLIENTS + n % 3 }).collect();
        let told: Vec<f64> = waits(&acks, Some(10 * MS), 101 * MS, 200 * MS).into_iter().map(|(_, ms)| ms).collect();
        assert_eq!(told, [50.0, 70.0, 5.0]);
        assert_eq!(waits(&[Ack { writer: 0, ..acks[0] }], None, 0, 200 * MS), []);
    }
}
