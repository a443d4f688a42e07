use super::events::tests::{event, gtid};
use super::*;
use regent_logformat::binlog::uuid;

fn log() -> Vec<u8> {
    let mut previous = 1_u64.to_le_bytes().to_vec();
    previous.extend([0xab; 16]);
    [1_u64, 1, 7].iter().for_each(|number| previous.extend(number.to_le_bytes()));
    let format = event(kind::FORMAT, &[0, 0, 0, 0, 0, 0]);
    let rows = event(30, &[9; 300]);
    let all = [
        MAGIC.to_vec(),
        format,
        event(kind::PREVIOUS, &previous),
        gtid(7),
        rows.clone(),
        event(kind::XID, &[0; 8]),
        gtid(8),
        rows,
    ];
    all.concat()
}

fn held(text: &str) -> Position {
    let source = uuid(&[0xab; 16]);
    Position::Mysql(format!("{source}:{text}").parse().expect("GTIDs"))
}

#[test]
fn a_walk_sees_the_same_whatever_the_buffers() {
    let log = log();
    for size in [1, 7, 64, 333, log.len()] {
        let mut walk = Walk::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql));
        let (mut from, mut to, mut seen) = (0, 0, Vec::new());
        while to < log.len() {
            to = (to + size).min(log.len());
            let (passed, _) = walk
                .pass(&log[from..to], &mut |begins| {
                    seen.push(begins.gtid.to_string());
                    true
                })
                .expect("good");
            from += passed;
        }
        assert_eq!((from, seen.len()), (log.len(), 2), "buffers of {size}");
        assert_eq!(walk.held(), &held("1-7"), "8 may go on");
        walk.settle();
        assert_eq!(walk.held(), &held("1-8"));
    }
}

#[test]
fn a_number_that_no_transaction_has_is_damage_and_not_our_end() {
    for number in [0, u64::MAX] {
        let log = [MAGIC.to_vec(), event(kind::FORMAT, &[0; 6]), gtid(number)].concat();
        let mut walk = Walk::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql));
        let said = walk.pass(&log, &mut |begins| begins.gtid.is_in(&held("1-7"))).expect_err("damaged");
        assert!(said.contains("damaged"), "{said}");
    }
}

#[test]
fn a_walk_stops_before_what_is_not_wanted() {
    let log = log();
    let mut walk = Walk::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql));
    let acknowledged = held("1-7");
    let (passed, stop) = walk.pass(&log, &mut |begins| begins.gtid.is_in(&acknowledged)).expect("good");
    assert_eq!((stop, &log[passed..passed + 40]), (Stop::Unwanted, &gtid(8)[..40]));
    assert_eq!(walk.held(), &acknowledged);
}
