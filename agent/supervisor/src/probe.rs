//! The disk probe: a small write and a sync on the data volume, by a thread of its own. At most one is in flight: while a disk
//! hangs, further probes are refused at once. The same thread notes whose the data are: beside a running server, too.

use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

use regent_sys::fs::{File, OpenOptions};

use crate::account::Account;
use crate::error::Error;
use crate::options::Options;
use crate::protocol::{Done, FileContent};
use crate::wake::Wake;
use crate::{data_dir, files};

/// Bytes of one probe: one page.
const SIZE: usize = 4096;

/// What the thread does.
#[derive(Debug)]
pub(crate) enum Touch {
    /// Write and sync.
    Disk,
    /// See [`data_dir::claim`].
    Claim { cluster: String, proven: bool },
    /// See [`crate::wal`].
    Wal,
    /// See [`crate::timelines`].
    Timelines { next: u32, archive: bool, withdraw: Vec<String> },
    /// See [`files::write_all`].
    Files(Vec<FileContent>),
}

/// The main loop's end.
#[derive(Debug)]
pub(crate) struct Probe {
    asks: SyncSender<Touch>,
    results: Receiver<Result<Done, Error>>,
    /// When the one in flight was asked for.
    since: Option<Instant>,
}

// === impl Probe ===

impl Probe {
    pub(crate) fn start(options: Options, account: Option<Account>, main: Wake) -> Result<Self, Error> {
        let (asks, waiting) = sync_channel(1);
        let (send, results) = sync_channel(1);
        crate::thread::start("probe", move || {
            while let Ok(touch) = waiting.recv() {
                let result = match touch {
                    Touch::Disk => {
                        let path = data_dir::probe_file(&options);
                        write(&path, account.as_ref()).map_err(Error::path("write and sync", &path))
                    }
                    Touch::Claim { cluster, proven } => {
                        data_dir::claim(&options, account.as_ref(), &cluster, proven).map(|()| Done::Ok)
                    }
                    Touch::Wal => files::mend_wal(&options),
                    Touch::Timelines { next, archive, withdraw } => files::pass_timelines(&options, next, archive, &withdraw),
                    Touch::Files(all) => files::write_all(&options, account.as_ref(), &all).map(|()| Done::Ok),
                };
                if send.send(result).is_err() {
                    return;
                }
                main.wake();
            }
        })?;
        Ok(Self { asks, results, since: None })
    }

    /// Begins one.
    pub(crate) fn ask(&mut self, touch: Touch) -> Result<(), Error> {
        if let Some(since) = self.since {
            return Err(Error::Refused(format!("the previous probe has not returned for {:?}", since.elapsed())));
        }
        self.asks.try_send(touch).map_err(|_| Error::Refused("the probe thread has ended".to_owned()))?;
        self.since = Some(Instant::now());
        Ok(())
    }

    /// The result, once.
    pub(crate) fn result(&mut self) -> Option<Result<Done, Error>> {
        let result = self.results.try_recv().ok()?;
        self.since = None;
        Some(result)
    }
}

fn write(path: &Path, account: Option<&Account>) -> io::Result<Done> {
    let started = Instant::now();
    let file: File =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).custom_flags(files::no_follow()).open(path)?;
    // It may lie in the data directory, where a file that the server cannot read fails every base backup.
    if let Some(account) = account
        && file.metadata()?.uid() != account.uid
    {
        let _not_a_disk_failure = rustix::fs::fchown(&file, Some(account.uid()), Some(account.gid()));
    }
    // Other bytes each time, so that nothing below may leave the write out.
    let stamp = crate::clock::now_ns().0.to_ne_bytes();
    let page: [u8; SIZE] = std::array::from_fn(|at| stamp[at % stamp.len()]);
    file.write_all_at(&page, 0)?;
    file.sync_data()?;
    let us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
    let volume = rustix::fs::fstatvfs(&file)?;
    let bytes = |blocks: u64| blocks.saturating_mul(volume.f_frsize);
    Ok(Done::Probed { us, free_bytes: bytes(volume.f_bavail), size_bytes: bytes(volume.f_blocks) })
}
