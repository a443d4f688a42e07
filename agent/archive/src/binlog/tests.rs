use super::events::tests::{event, gtid};
use super::*;
use regent_logformat::binlog::uuid;

fn sample_binlog() -> Vec<u8> {
    let mut previous = 1_u64.to_le_bytes().to_vec();
    previous.extend([0xab; 16]);
    [1_u64, 1, 7].iter().for_each(|number| previous.extend(number.to_le_bytes()));
    let format = event(kind::FORMAT, &[0, 0, 0, 0, 0, 0]);
    let rows = event(30, &[9; 300]);
    let all = [
        MAGIC.to_vec(),
        format,
        event(kind::PREVIOUS_GTIDS, &previous),
        gtid(7),
        rows.clone(),
        event(kind::XID, &[0; 8]),
        gtid(8),
        rows,
    ];
    all.concat()
}

fn position(text: &str) -> Position {
    let source = uuid(&[0xab; 16]);
    Position::Mysql(format!("{source}:{text}").parse().expect("GTIDs"))
}

#[test]
fn scan_is_independent_of_buffer_size() {
    let log = sample_binlog();
    for size in [1, 7, 64, 333, log.len()] {
        let mut scanner = Scanner::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql));
        let (mut from, mut to, mut gtids) = (0, 0, Vec::new());
        while to < log.len() {
            to = (to + size).min(log.len());
            let (consumed, _) = scanner
                .scan(&log[from..to], &mut |start| {
                    gtids.push(start.gtid.to_string());
                    true
                })
                .expect("scan the binlog");
            from += consumed;
        }
        assert_eq!((from, gtids.len()), (log.len(), 2), "buffers of {size}");
        assert_eq!(scanner.position(), &position("1-7"), "transaction 8 may be incomplete");
        scanner.finish_txn();
        assert_eq!(scanner.position(), &position("1-8"));
    }
}

#[test]
fn out_of_range_gtid_is_reported_as_damage() {
    for number in [0, u64::MAX] {
        let log = [MAGIC.to_vec(), event(kind::FORMAT, &[0; 6]), gtid(number)].concat();
        let mut scanner = Scanner::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql));
        let error = scanner.scan(&log, &mut |start| start.gtid.is_in(&position("1-7"))).expect_err("damaged");
        assert!(error.contains("damaged"), "{error}");
    }
}

#[test]
fn scan_stops_before_a_transaction_that_the_callback_rejects() {
    let log = sample_binlog();
    let mut scanner = Scanner::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql));
    let acknowledged = position("1-7");
    let (consumed, stop) = scanner.scan(&log, &mut |start| start.gtid.is_in(&acknowledged)).expect("scan the binlog");
    assert_eq!((stop, &log[consumed..consumed + 40]), (StopReason::Rejected, &gtid(8)[..40]));
    assert_eq!(scanner.position(), &acknowledged);
}

#[test]
fn each_mysql_relay_log_ends_with_a_rotate_event_that_names_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let files: Vec<_> = ["old-primary", "new-primary"].iter().map(|name| dir.path().join(name)).collect();
    files.iter().for_each(|file| std::fs::write(file, sample_binlog()).unwrap());
    crate::replay::install(&crate::Log { files, reaches: position("1-8"), is_coarse: false }, dir.path()).unwrap();
    let added = |name| std::fs::read(dir.path().join(name)).unwrap().split_off(sample_binlog().len());
    let rotate = added("relay.000001");
    let header = Header::parse(rotate.first_chunk().expect("an event follows the last transaction"));
    assert_eq!((header.kind, header.server, header.length), (kind::ROTATE, 7, rotate.len() as u64));
    assert_eq!((&rotate[HEADER + 8..], added("relay.000002")), (&b"relay.000002"[..], Vec::new()));
}

#[test]
fn clone_continues_only_an_archive_that_reaches_its_first_binlog() {
    let data = tempfile::tempdir().expect("a directory");
    // Cloned at transaction 8. Its header lists no earlier one.
    let header = [MAGIC.to_vec(), event(kind::FORMAT, &[0; 6]), event(kind::PREVIOUS_GTIDS, &[0; 8])].concat();
    std::fs::write(data.path().join("binlog.index"), "./binlog.000001\n").expect("the index");
    std::fs::write(data.path().join("binlog.000001"), [header, gtid(9), event(kind::XID, &[0; 8])].concat()).expect("the binlog");
    let gap_end =
        |archived| crate::tail::Tail::begin(data.path(), Some(&position(archived)), &position("1-9")).expect("a tail").gap_end;
    assert_eq!(["1-6", "1-8", "1-9"].map(gap_end), [Some(position("1-9")), None, None]);
}
