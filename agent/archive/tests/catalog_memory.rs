//! The archiver's catalog of eight busy days fits its container's memory, also after a restore. This test has its own binary,
//! because it measures the memory of the process.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;

use jiff::Timestamp;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, PutPayload};
use regent_archive::{
    BackupHistory, Catalogue, EpochId, Extent, Incarnation, Manifest, Piece, RecoveryTarget, Repository, RetentionPolicy,
};
use regent_core::position::{GtidSet, Position};
use regent_core::{EngineKind, Epoch};

/// Pieces (archived log chunks) per index. The archiver stores one piece every five seconds.
const INDEX_SIZE: u64 = 256;
const PIECES: u64 = 540 * INDEX_SIZE;
/// The smallest container has 512 MiB, of which the binary and the uploads in flight need a part.
const MEMORY_LIMIT: u64 = 384 << 20;

/// The backup history that a restore has replaced, and the current history.
const HISTORY_IDS: [&str; 2] = ["1", "2"];
const EPOCH: EpochId = EpochId { generation: 0, epoch: Epoch(1) };

fn piece_time(piece: u64) -> Timestamp {
    Timestamp::from_second(i64::try_from(piece * 5).expect("a valid timestamp")).expect("a valid timestamp")
}

/// The position of a primary whose predecessors have also written.
fn position(transactions: u64) -> Position {
    let mut gtids = GtidSet::default();
    for server in 1..4 {
        let last = if server == 3 { 1_000_000 + transactions } else { 1_000_000 };
        gtids.insert(&format!("3e11fa47-71ca-11e1-9e33-c80aa942956{server}"), 1, last);
    }
    Position::Mysql(gtids)
}

fn piece(number: u64) -> Piece {
    Piece {
        reign: EPOCH,
        number,
        extents: vec![Extent { file: format!("binlog.{:06}", number / 1000), offset: number % 1000 * 50_000, bytes: 50_000 }],
        reaches: position(number * 100),
        complete: piece_time(number),
        behind_s: 0,
        after: (number == 1).then(|| position(0)),
        ended: Vec::new(),
        last: Some((format!("3e11fa47-71ca-11e1-9e33-c80aa9429563:{}", 1_000_000 + number * 100), piece_time(number))),
        stored: 20_000,
        standalone: false,
        previous_end: None,
    }
}

/// The peak resident memory of this process, in bytes.
fn peak_memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("read /proc/self/status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a VmHWM line");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
}

#[tokio::test]
async fn catalog_of_eight_busy_days_fits_a_small_container() {
    let inner = Arc::new(InMemory::new());
    let put = async |name: String, bytes: Vec<u8>| {
        let bytes = PutPayload::from(bytes);
        for incarnation in HISTORY_IDS {
            inner.put(&Path::from(format!("shop/{incarnation}/{name}")), bytes.clone()).await.expect("stored");
        }
    };
    for first in (1..=PIECES).step_by(usize::try_from(INDEX_SIZE).expect("in range")) {
        let last = first + INDEX_SIZE - 1;
        let text = serde_json::to_vec(&(first..=last).map(piece).collect::<Vec<_>>()).expect("JSON");
        put(format!("index/{EPOCH}/{first:010}-{last:010}"), zstd::encode_all(&*text, 1).expect("compressed")).await;
    }
    // Add an overlapping index, as an earlier release did if the reply to an upload was lost. It must not count as a gap.
    let text = serde_json::to_vec(&(1..INDEX_SIZE).map(piece).collect::<Vec<_>>()).expect("JSON");
    put(format!("index/{EPOCH}/0000000001-{:010}", INDEX_SIZE - 1), zstd::encode_all(&*text, 1).expect("compressed")).await;
    // The newest piece is not indexed yet.
    let mut newest = serde_json::to_vec(&piece(PIECES + 1)).expect("JSON");
    newest.push(b'\n');
    put(format!("log/{EPOCH}/{:010}", PIECES + 1), newest).await;
    let repo = Repository::from_object_store(inner, None);
    let manifest = Manifest::new(EngineKind::Mysql, position(0), piece_time(0));
    let copy = tempfile::tempdir().expect("a directory");
    let mut incarnations = Vec::new();
    for incarnation in HISTORY_IDS {
        let history = BackupHistory::open(&repo, "shop", incarnation);
        let base = history.store_base(manifest.clone(), copy.path(), &|_| ()).await.expect("stored");
        incarnations.push(Incarnation::read(history, vec![base]).await.expect("read"));
    }

    let before = peak_memory();
    let periods =
        RetentionPolicy::default().periods(incarnations.iter().flat_map(|incarnation| &incarnation.bases), piece_time(PIECES));
    let mut growth = Vec::new();
    for (incarnation, is_current) in incarnations.iter().zip([false, true]) {
        let check = |catalogue: &Catalogue| {
            assert_eq!((catalogue.lineage().len() as u64, catalogue.newest()), (PIECES + 1, Some(piece_time(PIECES + 1))));
            let plan = catalogue.plan_restore(&RecoveryTarget::At(piece_time(7))).expect("plan the restore");
            assert!(plan.pieces.len() < 10, "the plan has {} log chunks", plan.pieces.len());
        };
        assert!(incarnation.inspect(&periods, is_current, check).await.expect("read").bases.is_empty());
        growth.push(peak_memory() - before);
    }
    assert!(growth[1] < MEMORY_LIMIT, "{} MiB", growth[1] >> 20);
    assert!(growth[1] < growth[0] / 2 * 3, "one incarnation takes {} MiB, and two take {}", growth[0] >> 20, growth[1] >> 20);
}
