//! Measures how long a fault stalls many concurrent clients. They all reconnect at once, so the wait of any single client is a
//! matter of chance. The report therefore gives medians across the clients.

use std::collections::BTreeMap;

use crate::checker::largest_gap;
use crate::record::Ack;
use crate::workload::FIRST_CLIENT_ID;

/// Named wait times in milliseconds, from `acks` sorted by time. Empty if there are no clients.
///
/// * `nobody writes`: the longest time without any acknowledgement.
/// * `middle client`: the median of each client's longest such time.
/// * `logins alone`: the median wait for the first acknowledgement after all connected to a healthy cluster at `connect_ns`.
pub(super) fn summarize(acks: &[Ack], connect_ns: Option<u64>, fault_ns: u64, now_ns: u64) -> Vec<(String, f64)> {
    let mut clients: BTreeMap<u32, Vec<Ack>> = BTreeMap::new();
    for ack in acks.iter().filter(|ack| ack.writer >= FIRST_CLIENT_ID) {
        clients.entry(ack.writer).or_default().push(*ack);
    }
    let gap = |acks: &[Ack]| largest_gap(acks, fault_ns, now_ns).duration_ms(now_ns);
    let login = |acks: &Vec<Ack>| Some(acks.first()?.at_ns.saturating_sub(connect_ns?) as f64 / 1e6);
    let waits = [
        ("nobody writes", (!clients.is_empty()).then(|| gap(acks))),
        ("middle client", median(clients.values().map(|acks| gap(acks)).collect())),
        ("logins alone", median(clients.values().filter_map(login).collect())),
    ];
    waits.into_iter().filter_map(|(name, ms)| Some((name.to_owned(), ms?))).collect()
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn reports_total_outage_and_median_client_waits() {
        let times = [11, 15, 30, 100, 100, 100, 150, 170, 200];
        let acks: Vec<Ack> =
            (0..).zip(times).map(|(n, ms)| Ack { at_ns: ms * MS, member: 1, writer: FIRST_CLIENT_ID + n % 3 }).collect();
        let actual: Vec<f64> = summarize(&acks, Some(10 * MS), 101 * MS, 200 * MS).into_iter().map(|(_, ms)| ms).collect();
        assert_eq!(actual, [50.0, 70.0, 5.0]);
        assert_eq!(summarize(&[Ack { writer: 0, ..acks[0] }], None, 0, 200 * MS), []);
    }
}
