//! The archiver's catalog of eight busy days fits its container's memory, also after a restore. This test has its own binary,
//! because it measures the memory of the process.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;

use jiff::Timestamp;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStoreExt as _, PutPayload};
use regent_archive::{Catalogue, Extent, Keep, Life, Manifest, Piece, Place, Reign, Store, Wish};
use regent_core::position::{GtidSet, Position};
use regent_core::{EngineKind, Epoch};

/// One each five seconds, and as many in an index as there are.
const INDEXED: u64 = 256;
const PIECES: u64 = 540 * INDEXED;
/// The smallest container has 512 MiB, and the program itself and the log on its way need some of that.
const MOST: u64 = 384 << 20;

/// The data that a restore has replaced, and those that the cluster has.
const LIVES: [&str; 2] = ["1", "2"];
const REIGN: Reign = Reign { generation: 0, epoch: Epoch(1) };

fn at(piece: u64) -> Timestamp {
    Timestamp::from_second(i64::try_from(piece * 5).expect("an instant")).expect("an instant")
}

/// What a primary holds whose predecessors have written, too.
fn held(transactions: u64) -> Position {
    let mut gtids = GtidSet::default();
    for server in 1..4 {
        let last = if server == 3 { 1_000_000 + transactions } else { 1_000_000 };
        gtids.insert(&format!("3e11fa47-71ca-11e1-9e33-c80aa942956{server}"), 1, last);
    }
    Position::Mysql(gtids)
}

fn piece(number: u64) -> Piece {
    Piece {
        reign: REIGN,
        number,
        extents: vec![Extent { file: format!("binlog.{:06}", number / 1000), offset: number % 1000 * 50_000, bytes: 50_000 }],
        reaches: held(number * 100),
        complete: at(number),
        behind_s: 0,
        after: (number == 1).then(|| held(0)),
        ended: Vec::new(),
        last: Some((format!("3e11fa47-71ca-11e1-9e33-c80aa9429563:{}", 1_000_000 + number * 100), at(number))),
        stored: 20_000,
        standalone: false,
        starts: None,
    }
}

/// The most memory that this process ever had, bytes.
fn peak() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("the kernel tells");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("its peak");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
}

#[tokio::test]
async fn the_log_of_eight_busy_days_is_looked_through_in_a_small_container() {
    let inner = Arc::new(InMemory::new());
    let put = async |name: String, bytes: Vec<u8>| {
        let bytes = PutPayload::from(bytes);
        for life in LIVES {
            inner.put(&Path::from(format!("shop/{life}/{name}")), bytes.clone()).await.expect("stored");
        }
    };
    for first in (1..=PIECES).step_by(usize::try_from(INDEXED).expect("few")) {
        let last = first + INDEXED - 1;
        let text = serde_json::to_vec(&(first..=last).map(piece).collect::<Vec<_>>()).expect("JSON");
        put(format!("index/{REIGN}/{first:010}-{last:010}"), zstd::encode_all(&*text, 1).expect("compressed")).await;
    }
    // An earlier release wrote a second, longer index where the answer to an upload was lost. That is no gap.
    let text = serde_json::to_vec(&(1..INDEXED).map(piece).collect::<Vec<_>>()).expect("JSON");
    put(format!("index/{REIGN}/0000000001-{:010}", INDEXED - 1), zstd::encode_all(&*text, 1).expect("compressed")).await;
    // The newest one is in no index yet.
    let mut newest = serde_json::to_vec(&piece(PIECES + 1)).expect("JSON");
    newest.push(b'\n');
    put(format!("log/{REIGN}/{:010}", PIECES + 1), newest).await;
    let store = Store::of(inner, None);
    let manifest = Manifest::new(EngineKind::Mysql, held(0), at(0));
    let copy = tempfile::tempdir().expect("a directory");
    let mut lives = Vec::new();
    for life in LIVES {
        let place = Place::open(&store, "shop", life);
        let base = place.store_base(manifest.clone(), copy.path(), &|_| ()).await.expect("stored");
        lives.push(Life::read(place, vec![base]).await.expect("read"));
    }

    let before = peak();
    let spans = Keep::default().spans(lives.iter().flat_map(|life| &life.bases), at(PIECES));
    let mut grown = Vec::new();
    for (life, goes_on) in lives.iter().zip([false, true]) {
        let see = |catalogue: &Catalogue| {
            assert_eq!((catalogue.line().len() as u64, catalogue.newest()), (PIECES + 1, Some(at(PIECES + 1))));
            let plan = catalogue.answer(&Wish::At(at(7))).expect("possible");
            assert!(plan.pieces.len() < 10, "{} pieces", plan.pieces.len());
        };
        assert!(life.look(&spans, goes_on, see).await.expect("read").bases.is_empty());
        grown.push(peak() - before);
    }
    assert!(grown[1] < MOST, "{} MiB", grown[1] >> 20);
    assert!(grown[1] < grown[0] / 2 * 3, "one life takes {} MiB, and two {}", grown[0] >> 20, grown[1] >> 20);
}
