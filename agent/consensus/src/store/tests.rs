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
use super::{Disk, DiskError, LogStore, StateMachine};
use crate::consensus::options::Timings;
use crate::peer::network::NetworkFactory;
use crate::peer::{AddressBook, Peers};
use crate::raft::{Entry, LogId, Raft, Types};
use crate::tls::{Tls, certs};

/// Makes the test disk fail or stall.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskFaults {
    fails: Arc<AtomicBool>,
    pub(crate) stall_ms: Arc<AtomicU64>,
}

#[derive(Debug)]
struct FaultyBackend(InMemoryBackend, DiskFaults);

impl StorageBackend for FaultyBackend {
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

pub(crate) fn faulty_store() -> (DiskFaults, LogStore, StateMachine, Arc<Disk>) {
    let faults = DiskFaults::default();
    let backend = FaultyBackend(InMemoryBackend::new(), faults.clone());
    let database = redb::Builder::new().create_with_backend(backend).unwrap();
    let (disk, contents) = Disk::start(database).unwrap();
    let disk = Arc::new(disk);
    let log = LogStore::new(Arc::clone(&disk), &contents).unwrap();
    let (machine, _) = StateMachine::new(Arc::clone(&disk), &contents).unwrap();
    (faults, log, machine, disk)
}

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let (disk, contents) = Disk::open(&dir.path().join("raft.redb")).unwrap();
        let disk = Arc::new(disk);
        let log = LogStore::new(Arc::clone(&disk), &contents).unwrap();
        let (machine, _) = StateMachine::new(disk, &contents).unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn the_storage_suite_of_openraft_passes() {
    Suite::test_all(Builder).await.unwrap();
}

#[test]
fn half_created_log_file_is_recreated_but_a_damaged_one_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (path, unfinished) = (dir.path().join("raft.redb"), dir.path().join("raft.redb.new"));
    std::fs::write(&unfinished, [0; 4096]).unwrap();
    Disk::open(&path).unwrap().0.close();
    assert!(!unfinished.exists());

    std::fs::write(&path, [0; 4096]).unwrap();
    assert!(matches!(Disk::open(&path), Err(DiskError::Unusable { .. })));
}

#[test]
fn second_open_of_a_directory_fails_as_in_use() {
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
async fn stalled_disk_does_not_block_reads_or_appends() {
    let (faults, mut log, _, disk) = faulty_store();
    faults.stall_ms.store(3_000, Ordering::SeqCst);
    let (sender, receiver) = Types::oneshot();
    let started = Instant::now();
    let leader = leader_id_std::LeaderId { term: 1_u64, voted_for: 1_u64 };
    let id = LogId::new(leader.to_committed(), 0);
    log.append([Entry::new_blank(id)], IOFlushed::signal(sender)).await.unwrap();
    assert_eq!(log.try_get_log_entries(0..1).await.unwrap().len(), 1);
    assert_in_time!(started.elapsed() < Duration::from_millis(2_000), "{:?}", started.elapsed());
    receiver.await.unwrap().unwrap();
    assert!(started.elapsed() >= Duration::from_millis(3_000));
    faults.stall_ms.store(0, Ordering::SeqCst);
    disk.close();
}

#[tokio::test]
async fn stalled_disk_does_not_block_purge_or_truncation() {
    let (faults, mut log, _, disk) = faulty_store();
    let leader = leader_id_std::LeaderId { term: 1_u64, voted_for: 1_u64 };
    let id = |index| LogId::new(leader.to_committed(), index);
    let (sender, receiver) = Types::oneshot();
    log.append((0..9).map(|index| Entry::new_blank(id(index))), IOFlushed::signal(sender)).await.unwrap();
    receiver.await.unwrap().unwrap();
    faults.stall_ms.store(3_000, Ordering::SeqCst);
    let started = Instant::now();
    log.truncate_after(Some(id(6))).await.unwrap();
    log.purge(id(3)).await.unwrap();
    assert_in_time!(started.elapsed() < Duration::from_millis(2_000), "{:?}", started.elapsed());
    assert_eq!(log.try_get_log_entries(0..9).await.unwrap().len(), 3);
    faults.stall_ms.store(0, Ordering::SeqCst);
    disk.close();
}

#[tokio::test]
async fn snapshot_is_visible_only_after_its_write_is_queued() {
    let (faults, _, mut machine, disk) = faulty_store();
    faults.stall_ms.store(1_000, Ordering::SeqCst);
    // Fills the queue, so that the next writer must wait.
    while let Ok(queued) = timeout(Duration::from_millis(20), disk.enqueue(Change::default())).await {
        drop(queued.unwrap());
    }
    let mut builder = machine.get_snapshot_builder().await;
    let built = tokio::spawn(async move { builder.build_snapshot().await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    let current = timeout(Duration::from_millis(50), machine.get_current_snapshot()).await;
    assert!(!matches!(current, Ok(Ok(Some(_)))), "another snapshot could reach the disk before it");
    faults.stall_ms.store(0, Ordering::SeqCst);
    built.await.unwrap().unwrap();
    assert!(machine.get_current_snapshot().await.unwrap().is_some());
    disk.close();
}

#[tokio::test]
async fn failed_write_stops_raft_permanently() {
    let (faults, log, machine, disk) = faulty_store();
    let dir = tempfile::tempdir().unwrap();
    certs::create(dir.path(), "shop", &[(1, String::new())]).unwrap();
    let files = certs::files(dir.path(), MemberId(1));
    let tls = Tls::load(&files.ca, &files.cert, &files.key).unwrap();
    let peers = Arc::new(Peers::new(
        MemberId(1),
        tls,
        Arc::new(AddressBook::default()),
        crate::Timings { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 600 },
    ));
    let timings = Timings { heartbeat_ms: 20, election_min_ms: 60, election_max_ms: 120 };
    let config = Arc::new(timings.config("shop").validate().unwrap());
    let factory = NetworkFactory { peers };
    let raft = Raft::new(1, config, factory, log.clone(), machine).await.unwrap();
    raft.initialize(BTreeMap::from([(1, BasicNode::new("127.0.0.1:1"))])).await.unwrap();
    raft.wait(Some(Duration::from_secs(10))).current_leader(1, "the only voter leads").await.unwrap();
    raft.client_write(Command::Pause { paused: true }).await.unwrap();

    faults.fails.store(true, Ordering::SeqCst);
    let error = raft.client_write(Command::Pause { paused: true }).await.unwrap_err();
    assert!(matches!(error, RaftError::Fatal(_)), "{error}");
    let mut failure = disk.failure();
    let reason = failure.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(reason.contains("no space left"), "{reason}");
    assert!(raft.metrics().borrow_watched().running_state.is_err());

    // Writes keep failing even after the disk has recovered.
    faults.fails.store(false, Ordering::SeqCst);
    let mut log = log;
    let vote = log.read_vote().await.unwrap().unwrap();
    assert!(log.save_vote(&vote).await.is_err());
}
