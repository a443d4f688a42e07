//! Logs that hold commits: what cuts them, and what archives them.

use std::fs;
use std::path::Path;

use regent_archive::passing;
use regent_core::EngineKind;
use regent_supervisor::protocol::Replaced;
use regent_supervisor::{binlog, torn_relay};

use super::files::folder;

/// The server's name, as its files have it and as its events do.
const OWN: &str = "01020304-0506-0708-090a-0b0c0d0e0f10";
const OWN_BYTES: [u8; 16] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16];

/// A former primary's newest binary log: only its end may go, and is kept.
pub(crate) fn cut(bytes: &[u8]) {
    let replaced = Replaced { server: 1, successor_holds: 7, committed: Some(("./binlog.000001".to_owned(), 4)) };
    cut_by(bytes, |dir| binlog::cut(dir, &format!("{OWN}:1-6")).unwrap_or(0));
    cut_by(bytes, |dir| binlog::cut_prepared(dir, &replaced).ok().flatten().unwrap_or(0));
}

fn cut_by(bytes: &[u8], cut: impl Fn(&Path) -> u64) {
    let dir = folder();
    let at = |name: &str| dir.path().join(name);
    fs::write(at("auto.cnf"), format!("[auto]\nserver-uuid={OWN}\n")).expect("write");
    fs::write(at("binlog.index"), "./binlog.000002\n").expect("write");
    fs::write(at("binlog.000002"), bytes).expect("write");
    let gone = cut(dir.path());
    let left = fs::read(at("binlog.000002")).expect("read");
    assert!(bytes.starts_with(&left), "something was changed before the end");
    if gone == 0 {
        assert!(left.len() == bytes.len(), "cut without a word");
    } else {
        let kept = fs::read(at("unacknowledged.binlog")).expect("what was cut off");
        assert!(kept.ends_with(&bytes[left.len()..]), "what went is lost");
    }
}

/// The newest relay log of a replica that was killed: a torn end goes, and nothing more at the next start.
pub(crate) fn torn(bytes: &[u8]) {
    let dir = folder();
    fs::write(dir.path().join("relay.index"), "./relay.000004\n").expect("write");
    let log = dir.path().join("relay.000004");
    fs::write(&log, bytes).expect("write");
    let Ok(gone) = torn_relay::cut(dir.path()) else { return };
    let left = fs::read(&log).expect("read");
    assert!(bytes.starts_with(&left), "something was changed before the end");
    assert_eq!((bytes.len() - left.len()) as u64, gone);
    assert!(torn_relay::cut(dir.path()).is_ok_and(|again| again == 0), "a second start cuts more");
}

/// What the archive finds in them, however it reads.
pub(crate) fn archived(bytes: &[u8]) {
    for engine in [EngineKind::Mysql, EngineKind::Mariadb] {
        let whole = passing::binary_log(engine, bytes, bytes.len().max(1));
        assert_eq!(passing::binary_log(engine, bytes, 7), whole, "{engine}: by small buffers");
    }
    assert_eq!(passing::segment(bytes, 7), passing::segment(bytes, bytes.len().max(1)), "by small buffers");
}

fn event(kind: u8, body: &[u8]) -> Vec<u8> {
    let size = u32::try_from(19 + body.len()).expect("short").to_le_bytes();
    [&[0, 0, 0, 100, kind, 1, 0, 0, 0], &size[..], &[0, 0, 0, 0, 1, 0], body].concat()
}

/// Transactions of MySQL's and of MariaDB's, and a page of the WAL.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let begins = [b"\xfebin".to_vec(), event(15, &[1; 80])].concat();
    let statement = |text: &str| event(2, &[&[0; 14][..], text.as_bytes(), &[0; 4]].concat());
    let mysql = |number: u64| {
        let name = [&[0][..], &OWN_BYTES, &number.to_le_bytes(), &[0; 17], &[0, 0, 0, 0, 0, 6, 0]].concat();
        [event(33, &name), statement("BEGIN"), event(16, &[0; 8])].concat()
    };
    let mariadb = |number: u64| {
        let name = [&number.to_le_bytes()[..], &[0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0]].concat();
        [event(162, &name), if number == 7 { statement("COMMIT") } else { event(16, &[0; 8]) }].concat()
    };
    let list = [&1_u32.to_le_bytes()[..], &[0; 4], &[1, 0, 0, 0], &6_u64.to_le_bytes()].concat();
    let record = [&34_u32.to_le_bytes()[..], &[7; 12], &[0, 1, 0, 0, 0, 0, 0, 0], &[255, 8], &[0; 8]].concat();
    vec![
        [begins.clone(), mysql(6), mysql(7), mysql(8)].concat(),
        [begins.clone(), mysql(7), event(4, b"binlog.000003")].concat(),
        [begins, event(163, &list), mariadb(7), mariadb(8), mariadb(9)].concat(),
        [&[0; 40][..], &record, &[0; 6], &record].concat(),
    ]
}
