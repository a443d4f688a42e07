//! Fuzzes the repair of files that a killed server left: WAL segments with a timeline history, and relay logs with their index.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use regent_supervisor::{relay, timelines, wal};

const SEGMENT_SIZE: u64 = 1 << 20;
const PAGE_SIZE: u64 = 8192;
/// The length of a page header, in the input and in the file.
const PAGE_HEADER_LEN: usize = 40;

/// Uses tmpfs if available, to avoid disk wear.
pub(super) fn temp_dir() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    dir.expect("create a temporary directory")
}

/// The input is page headers, alternating between two segments, followed by a timeline history. The repair must not change the
/// older segment, or the newer one beyond the fork point.
pub(crate) fn repair_wal(bytes: &[u8]) {
    let split = bytes.len().min(4 * PAGE_HEADER_LEN);
    let (headers, history) = bytes.split_at(split);
    let _ = wal::parse_history(&String::from_utf8_lossy(history));
    let dir = temp_dir();
    let names = ["000000070000000000000003", "000000080000000000000003"].map(|name| dir.path().join(name));
    for (index, name) in names.iter().enumerate() {
        let file = File::create(name).expect("create");
        file.set_len(SEGMENT_SIZE).expect("set the segment size");
        for (page, header) in headers.chunks(PAGE_HEADER_LEN).skip(index).step_by(2).enumerate() {
            file.write_all_at(header, page as u64 * PAGE_SIZE).expect("write");
        }
    }
    fs::write(dir.path().join("00000008.history"), history).expect("write");
    let before = names.each_ref().map(|name| fs::read(name).expect("read"));
    let _ = wal::repair(dir.path());
    let after = names.each_ref().map(|name| fs::read(name).expect("read"));
    assert!(before[0] == after[0], "the older timeline's segment was written");
    let forks = wal::parse_history(&String::from_utf8_lossy(history)).unwrap_or_default();
    let end = forks
        .iter()
        .rev()
        .find(|(timeline, _)| *timeline == 7)
        .map_or(0, |(_, fork)| fork.saturating_sub(3 * SEGMENT_SIZE).min(SEGMENT_SIZE));
    let end = usize::try_from(end).expect("offset fits");
    assert!(before[1][end..] == after[1][end..], "written beyond the fork");
    let _ = timelines::remove_unused(dir.path());
    assert!(names.iter().all(|name| name.exists()), "a segment was removed");
}

pub(crate) fn wal_seeds() -> Vec<Vec<u8>> {
    let header = |page: u64| {
        let mut bytes = [0_u8; PAGE_HEADER_LEN];
        bytes[..2].copy_from_slice(&0xD116_u16.to_ne_bytes());
        bytes[8..16].copy_from_slice(&(3 * SEGMENT_SIZE + page * PAGE_SIZE).to_ne_bytes());
        bytes[32..36].copy_from_slice(&u32::try_from(SEGMENT_SIZE).expect("fits").to_ne_bytes());
        bytes[36..40].copy_from_slice(&u32::try_from(PAGE_SIZE).expect("fits").to_ne_bytes());
        bytes
    };
    let empty = [0; PAGE_HEADER_LEN];
    let histories =
        ["7\t0/302000\tx\n", "6\t0/100\tx\n7\t0/303000\tno recovery target specified\n", "# c\n7\t0/300010\tx\n9\t0/1\tx\n"];
    histories.iter().map(|history| [&header(0)[..], &header(0), &header(1), &empty, history.as_bytes()].concat()).collect()
}

/// The input is a relay log index, an empty line and the applier's position. The repair must keep existing relay logs.
pub(crate) fn repair_relay_logs(bytes: &[u8]) {
    let dir = temp_dir();
    let data = dir.path().join("data");
    fs::create_dir_all(dir.path().join("data.tmp")).expect("create");
    fs::create_dir(&data).expect("create");
    let split = bytes.windows(2).position(|two| two == b"\n\n").map_or(bytes.len(), |at| at + 1);
    fs::write(data.join("relay.index"), &bytes[..split]).expect("write");
    fs::write(data.join("relay-log.info"), bytes.get(split + 1..).unwrap_or_default()).expect("write");
    for (log, text) in [("relay.000002", "\u{fe}bin…"), ("relay.000003", "x")] {
        fs::write(data.join(log), text).expect("write");
    }
    let _ = relay::repair(&data);
    assert!(data.join("relay.000002").exists() && data.join("relay.000003").exists(), "a relay log was removed");
}

pub(crate) fn relay_seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        "relay.000001\nrelay.000002\n\n5\nrelay.000001\n4\n",
        "./relay.000002\n./relay.000003\n\n5\n./relay.000002\n317\nmaster-bin.000001\n4\n0\n",
        "",
    ])
}
