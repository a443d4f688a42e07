//! The disk probe: a small write and sync on the data volume, on its own thread. At most one is in flight, so further probes are
//! refused at once while a disk hangs. The same thread writes the cluster marker and other small files, even while the server
//! runs.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

use regent_sys::fs::{File, OpenOptions};

use crate::account::Account;
use crate::error::Error;
use crate::options::Options;
use crate::protocol::{FileContent, RpcReply};
use crate::wake::Waker;
use crate::{data_dir, files};

/// One page.
const PROBE_BYTES: usize = 4096;

#[derive(Debug)]
pub(crate) enum ProbeTask {
    /// Write and sync.
    Disk,
    /// Checks or writes the file that names the data's cluster. See [`data_dir::claim_data_dir`].
    ClusterMarker { cluster: String, proven: bool },
    /// Completes partly received WAL segments. See [`crate::wal`].
    RepairWal,
    /// Makes PostgreSQL's next promotion create timeline `next`. See [`crate::timelines`].
    SkipTimelines { next: u32, archive: bool, skip_archiving: Vec<String> },
    /// See [`files::write_all`].
    WriteFiles(Vec<FileContent>),
}

/// The main loop's handle to the probe thread.
#[derive(Debug)]
pub(crate) struct Probe {
    tasks: SyncSender<ProbeTask>,
    results: Receiver<Result<RpcReply, Error>>,
    /// When the task in flight was submitted.
    submitted_at: Option<Instant>,
}

impl Probe {
    pub(crate) fn start(options: Options, account: Option<Account>, main_waker: Waker) -> Result<Self, Error> {
        let (tasks, queue) = sync_channel(1);
        let (send, results) = sync_channel(1);
        crate::thread::start("probe", move || {
            while let Ok(task) = queue.recv() {
                let result = match task {
                    ProbeTask::Disk => {
                        let path = data_dir::probe_file(&options);
                        write(&path, account.as_ref()).map_err(Error::path("write and sync", &path))
                    }
                    ProbeTask::ClusterMarker { cluster, proven } => {
                        data_dir::claim_data_dir(&options, account.as_ref(), &cluster, proven).map(|()| RpcReply::Ok)
                    }
                    ProbeTask::RepairWal => files::repair_wal(&options),
                    ProbeTask::SkipTimelines { next, archive, skip_archiving } => {
                        files::skip_timelines(&options, next, archive, &skip_archiving)
                    }
                    ProbeTask::WriteFiles(all) => files::write_all(&options, account.as_ref(), &all).map(|()| RpcReply::Ok),
                };
                if send.send(result).is_err() {
                    return;
                }
                main_waker.wake();
            }
        })?;
        Ok(Self { tasks, results, submitted_at: None })
    }

    pub(crate) fn submit(&mut self, task: ProbeTask) -> Result<(), Error> {
        if let Some(since) = self.submitted_at {
            return Err(Error::Refused(format!("the previous probe has not returned for {:?}", since.elapsed())));
        }
        self.tasks.try_send(task).map_err(|_| Error::Refused("the probe thread has ended".to_owned()))?;
        self.submitted_at = Some(Instant::now());
        Ok(())
    }

    /// Takes the result, if the task has finished.
    pub(crate) fn take_result(&mut self) -> Option<Result<RpcReply, Error>> {
        let result = self.results.try_recv().ok()?;
        self.submitted_at = None;
        Some(result)
    }
}

fn write(path: &Path, account: Option<&Account>) -> io::Result<RpcReply> {
    let started = Instant::now();
    let file: File =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).custom_flags(files::no_follow()).open(path)?;
    // Give the file to the server's user: it may be in the data directory, where an unreadable file fails every base backup.
    if let Some(account) = account
        && file.metadata()?.uid() != account.uid
    {
        let _not_a_disk_failure = rustix::fs::fchown(&file, Some(account.uid()), Some(account.gid()));
    }
    // Vary the content, so that no storage layer can skip the write.
    let stamp = crate::clock::now_ns().0.to_ne_bytes();
    let page: [u8; PROBE_BYTES] = std::array::from_fn(|at| stamp[at % stamp.len()]);
    file.write_all_at(&page, 0)?;
    file.sync_data()?;
    let us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let volume = rustix::fs::fstatvfs(&file)?;
    let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
    Ok(RpcReply::Probed { us, free_bytes: bytes(volume.f_bavail), size_bytes: bytes(volume.f_blocks) })
}
