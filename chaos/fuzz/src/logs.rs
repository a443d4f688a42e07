//! Fuzz targets for binlog and relay log truncation, and for the archiver's binlog and WAL scanners.

use std::fs;
use std::path::Path;

use regent_archive::fuzzing;
use regent_core::EngineKind;
use regent_supervisor::protocol::FormerPrimary;
use regent_supervisor::{binlog, torn_relay};

use super::files::temp_dir;

/// The server UUID, as text for `auto.cnf` and as bytes for GTID events.
const UUID: &str = "01020304-0506-0708-090a-0b0c0d0e0f10";
const UUID_BYTES: [u8; 16] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16];

/// Truncating a former primary's newest binlog may remove only its tail, and must save that tail.
pub(crate) fn truncate_binlog(bytes: &[u8]) {
    let former = FormerPrimary { server: 1, successor_holds: 7, committed: Some(("./binlog.000001".to_owned(), 4)) };
    check_truncation(bytes, |dir| binlog::truncate(dir, &format!("{UUID}:1-6")).unwrap_or(0));
    check_truncation(bytes, |dir| binlog::truncate_prepared(dir, &former).ok().flatten().unwrap_or(0));
}

fn check_truncation(bytes: &[u8], truncate: impl Fn(&Path) -> u64) {
    let dir = temp_dir();
    let path = |name: &str| dir.path().join(name);
    fs::write(path("auto.cnf"), format!("[auto]\nserver-uuid={UUID}\n")).expect("write");
    fs::write(path("binlog.index"), "./binlog.000002\n").expect("write");
    fs::write(path("binlog.000002"), bytes).expect("write");
    let removed = truncate(dir.path());
    let remaining = fs::read(path("binlog.000002")).expect("read");
    assert!(bytes.starts_with(&remaining), "truncation changed the retained bytes");
    if removed == 0 {
        assert!(remaining.len() == bytes.len(), "the binlog was truncated, but no removal was reported");
    } else {
        let saved = fs::read(path("unacknowledged.binlog")).expect("read the saved tail");
        assert!(saved.ends_with(&bytes[remaining.len()..]), "the removed tail was not saved");
    }
}

/// The torn tail of a killed replica's newest relay log is removed. A second start removes nothing more.
pub(crate) fn torn_relay_log(bytes: &[u8]) {
    let dir = temp_dir();
    fs::write(dir.path().join("relay.index"), "./relay.000004\n").expect("write");
    let log = dir.path().join("relay.000004");
    fs::write(&log, bytes).expect("write");
    let Ok(removed) = torn_relay::truncate(dir.path()) else { return };
    let remaining = fs::read(&log).expect("read");
    assert!(bytes.starts_with(&remaining), "truncation changed the retained bytes");
    assert_eq!((bytes.len() - remaining.len()) as u64, removed);
    assert!(torn_relay::truncate(dir.path()).is_ok_and(|again| again == 0), "truncation is not idempotent");
}

/// The archiver's scan gives the same result for any buffer size.
pub(crate) fn archive_scan(bytes: &[u8]) {
    for engine in [EngineKind::Mysql, EngineKind::Mariadb] {
        let expected = fuzzing::binary_log(engine, bytes, bytes.len().max(1));
        assert_eq!(fuzzing::binary_log(engine, bytes, 7), expected, "{engine}: buffer size changes the scan");
    }
    assert_eq!(fuzzing::segment(bytes, 7), fuzzing::segment(bytes, bytes.len().max(1)), "buffer size changes the scan");
}

fn binlog_event(kind: u8, body: &[u8]) -> Vec<u8> {
    let size = u32::try_from(19 + body.len()).expect("length fits").to_le_bytes();
    [&[0, 0, 0, 100, kind, 1, 0, 0, 0], &size[..], &[0, 0, 0, 0, 1, 0], body].concat()
}

/// MySQL and MariaDB transactions, and a WAL page.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let header = [b"\xfebin".to_vec(), binlog_event(15, &[1; 80])].concat();
    let statement = |text: &str| binlog_event(2, &[&[0; 14][..], text.as_bytes(), &[0; 4]].concat());
    let mysql = |number: u64| {
        let gtid = [&[0][..], &UUID_BYTES, &number.to_le_bytes(), &[0; 17], &[0, 0, 0, 0, 0, 6, 0]].concat();
        [binlog_event(33, &gtid), statement("BEGIN"), binlog_event(16, &[0; 8])].concat()
    };
    let mariadb = |number: u64| {
        let gtid = [&number.to_le_bytes()[..], &[0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0]].concat();
        [binlog_event(162, &gtid), if number == 7 { statement("COMMIT") } else { binlog_event(16, &[0; 8]) }].concat()
    };
    let gtid_list = [&1_u32.to_le_bytes()[..], &[0; 4], &[1, 0, 0, 0], &6_u64.to_le_bytes()].concat();
    let record = [&34_u32.to_le_bytes()[..], &[7; 12], &[0, 1, 0, 0, 0, 0, 0, 0], &[255, 8], &[0; 8]].concat();
    vec![
        [header.clone(), mysql(6), mysql(7), mysql(8)].concat(),
        [header.clone(), mysql(7), binlog_event(4, b"binlog.000003")].concat(),
        [header, binlog_event(163, &gtid_list), mariadb(7), mariadb(8), mariadb(9)].concat(),
        [&[0; 40][..], &record, &[0; 6], &record].concat(),
    ]
}
