use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::entry::RaftEntry;
use openraft::errors::RaftError;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftSnapshotBuilder as _, RaftStateMachine as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::vote::{RaftLeaderId, leader_id_std};
use openraft::{BasicNode, RaftLogReader, StorageError};
use redb::StorageBackend;
use redb::backends::InMemoryBackend;
use regent_core::MemberId;
use regent_core::state::Command;
use regent_testkit::assert_in_time;
use tempfile::TempDir;
use tokio::time::timeout;

use super::disk::Change;
use super::{Disk, DiskError, LogStore, Machine};
use crate::consensus::options::Timings;
use crate::peer::network::Factory;
use crate::peer::{AddressBook, Peers};
use crate::raft::{Entry, LogId, Raft, Types};
use crate::tls::{Tls, certs};

/// A disk that can be told to fail or to stall.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trouble {
    fails: Arc<AtomicBool>,
    pub(crate) stall_ms: Arc<AtomicU64>,
}

#[derive(Debug)]
struct Faulty(InMemoryBackend, Trouble);

impl StorageBackend for Faulty {
    fn len(&self) -> Result<u64, io::Error> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.0.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        std::thread::sleep(Duration::from_millis(self.1.stall_ms.load(Ordering::SeqCst)));
        if self.1.fails.load(Ordering::SeqCst) {
            return Err(io::Error::other("no space left"));
        }
        self.0.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        self.0.write(offset, data)
    }
}

pub(crate) fn faulty() -> (Trouble, LogStore, Machine, Arc<Disk>) {
    let trouble = Trouble::default();
    let backend = Faulty(InMemoryBackend::new(), trouble.clone());
    let database = redb::Builder::new().create_with_backend(backend).unwrap();
    let (disk, contents) = Disk::start(database).unwrap();
    let disk = Arc::new(disk);
    let log = LogStore::new(Arc::clone(&disk), &contents).unwrap();
    let (machine, _) = Machine::new(Arc::clone(&disk), &contents).unwrap();
    (trouble, log, machine, disk)
}

struct Builder;

impl StoreBuilder<Types, LogStore, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Machine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let (disk, contents) = Disk::open(&dir.path().join("raft.redb")).unwrap();
        let disk = Arc::new(disk);
        let log = LogStore::new(Arc::clone(&disk), &contents).unwrap();
        let (machine, _) = Machine::new(disk, &contents).unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn the_storage_suite_of_openraft_passes() {
    Suite::test_all(Builder).await.unwrap();
}

#[test]
fn an_interrupted_creation_is_repeated_but_a_damaged_log_is_never_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (path, unfinished) = (dir.path().join("raft.redb"), dir.path().join("raft.redb.new"));
    std::fs::write(&unfinished, [0; 4096]).unwrap();
    Disk::open(&path).unwrap().0.close();
    assert!(!unfinished.exists());

    std::fs::write(&path, [0; 4096]).unwrap();
    assert!(matches!(Disk::open(&path), Err(DiskError::Unusable { .. })));
}

#[test]
fn a_second_opener_of_the_same_directory_is_told_so() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("raft.redb");
    let (disk, _) = Disk::open(&path).unwrap();
    let error = Disk::open(&path).err().unwrap();
    assert!(matches!(error, DiskError::InUse(_)), "{error}");
    assert!(error.to_string().contains("another process uses this Raft directory"), "{error}");
    disk.close();
    Disk::open(&path).unwrap();
}

#[tokio::test]
async fn a_stalled_disk_stalls_no_reader_and_no_appender() {
    let (trouble, mut log, _, disk) = faulty();
    trouble.stall_ms.store(3_000, Ordering::SeqCst);
    let (sender, receiver) = Types::oneshot();
    let begin = Instant::now();
    let leader = leader_id_std::LeaderId { term: 1_u64, voted_for: 1_u64 };
    let id = LogId::new(leader.to_committed(), 0);
    log.append([Entry::new_blank(id)], IOFlushed::signal(sender)).await.unwrap();
    assert_eq!(log.try_get_log_entries(0..1).await.unwrap().len(), 1);
    assert_in_time!(begin.elapsed() < Duration::from_millis(2_000), "{:?}", begin.elapsed());
    receiver.await.unwrap().unwrap();
    assert!(begin.elapsed() >= Duration::from_millis(3_000));
    trouble.stall_ms.store(0, Ordering::SeqCst);
    disk.close();
}

#[tokio::test]
async fn a_stalled_disk_stalls_no_purge_and_no_truncation() {
    let (trouble, mut log, _, disk) = faulty();
    let leader = leader_id_std::LeaderId { term: 1_u64, voted_for: 1_u64 };
    let id = |index| LogId::new(leader.to_committed(), index);
    let (sender, receiver) = Types::oneshot();
    log.append((0..9).map(|index| Entry::new_blank(id(index))), IOFlushed::signal(sender)).await.unwrap();
    receiver.await.unwrap().unwrap();
    trouble.stall_ms.store(3_000, Ordering::SeqCst);
    let begin = Instant::now();
    log.truncate_after(Some(id(6))).await.unwrap();
    log.purge(id(3)).await.unwrap();
    assert_in_time!(begin.elapsed() < Duration::from_millis(2_000), "{:?}", begin.elapsed());
    assert_eq!(log.try_get_log_entries(0..9).await.unwrap().len(), 3);
    trouble.stall_ms.store(0, Ordering::SeqCst);
    disk.close();
}

#[tokio::test]
async fn a_snapshot_is_shown_only_once_its_write_has_its_turn() {
    let (trouble, _, mut machine, disk) = faulty();
    trouble.stall_ms.store(1_000, Ordering::SeqCst);
    // The queue is full, and the next writer waits for a place.
    while let Ok(handed) = timeout(Duration::from_millis(20), disk.hand_over(Change::default())).await {
        drop(handed.unwrap());
    }
    let mut builder = machine.get_snapshot_builder().await;
    let built = tokio::spawn(async move { builder.build_snapshot().await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    let shown = timeout(Duration::from_millis(50), machine.get_current_snapshot()).await;
    assert!(!matches!(shown, Ok(Ok(Some(_)))), "another snapshot could reach the disk before it");
    trouble.stall_ms.store(0, Ordering::SeqCst);
    built.await.unwrap().unwrap();
    assert!(machine.get_current_snapshot().await.unwrap().is_some());
    disk.close();
}

#[tokio::test]
async fn a_failed_write_ends_raft_for_good() {
    let (trouble, log, machine, disk) = faulty();
    let dir = tempfile::tempdir().unwrap();
    certs::create(dir.path(), "shop", &[(1, String::new())]).unwrap();
    let files = certs::files(dir.path(), MemberId(1));
    let tls = Tls::load(&files.ca, &files.cert, &files.key).unwrap();
    let peers = Arc::new(Peers::new(MemberId(1), tls, Arc::new(AddressBook::default()), Duration::from_secs(1)));
    let timings = Timings { heartbeat_ms: 20, election_min_ms: 60, election_max_ms: 120 };
    let config = Arc::new(timings.config("shop").validate().unwrap());
    let factory = Factory { peers, append_timeout: Duration::from_secs(1) };
    let raft = Raft::new(1, config, factory, log.clone(), machine).await.unwrap();
    raft.initialize(BTreeMap::from([(1, BasicNode::new("127.0.0.1:1"))])).await.unwrap();
    raft.wait(Some(Duration::from_secs(10))).current_leader(1, "alone").await.unwrap();
    raft.client_write(Command::Pause { paused: true }).await.unwrap();

    trouble.fails.store(true, Ordering::SeqCst);
    let error = raft.client_write(Command::Pause { paused: true }).await.unwrap_err();
    assert!(matches!(error, RaftError::Fatal(_)), "{error}");
    let mut failure = disk.failure();
    let reason = failure.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(reason.contains("no space left"), "{reason}");
    assert!(raft.metrics().borrow_watched().running_state.is_err());

    // A disk that works again is not trusted again.
    trouble.fails.store(false, Ordering::SeqCst);
    let mut log = log;
    let vote = log.read_vote().await.unwrap().unwrap();
    assert!(log.save_vote(&vote).await.is_err());
}
