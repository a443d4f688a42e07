//! Streams a running PostgreSQL server by reading its files in backup mode.
//!
//! Files may change or vanish meanwhile, because WAL replay repeats every such change. Tablespaces are stored inside `pg_tblspc`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use regent_archive::paged::Sink;
use regent_core::Position;
use regent_core::position::WalPosition;
use regent_engine::postgres::OnlineBackup;
use regent_engine::traits::Health as _;
use regent_engine::{Postgres, TemporaryOps as _};
use regent_node::config::{Config, Supervisor};
use regent_node::server::temporary::holds_data;
use regent_sys::fs::{self, File, OpenOptions};
use rustix::fs::OFlags;
use tokio::runtime::Runtime;

use super::fixups::{self, Fixup};
use super::page_checksum::{PAGE_SIZE, is_valid};
use super::pg_files::{CONTROL_FILE, FileAction, LABEL_FILE, classify_path};
use super::pg_wal::WalCopy;
use super::{BUFFER_SIZE, QUERY_TIMEOUT, StreamedBackup, with_sink};
use crate::free_space::SpaceBudget;
use crate::postgres_binaries::host_path;

/// How often new WAL is stored.
const WAL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the backup waits for a transaction with more than 64 subtransactions to end. A server that replays the backup accepts
/// no connections until then.
const SUBXACT_TIMEOUT: Duration = Duration::from_secs(3600);
/// A read that overlaps a write may return a torn page, so it is retried up to this many times.
const MAX_REREADS: usize = 50;
const REREAD_PAUSE: Duration = Duration::from_millis(20);

struct DataDirReader<'a> {
    sink: &'a mut Sink,
    runtime: &'a Runtime,
    supervisor: &'a Supervisor,
    backup: OnlineBackup<'a>,
    wal: WalCopy,
    wal_polled_at: Instant,
    tablespaces: BTreeMap<u32, PathBuf>,
    buffer: Vec<u8>,
}

pub(super) async fn stream_files(
    config: &Config,
    settings: regent_engine::Config,
    sink: Sink,
) -> anyhow::Result<(StreamedBackup, Sink)> {
    let supervisor = config.supervisor.clone().context("a witness has no database to back up")?;
    let data = settings.data_dir.clone();
    // The backup's replication slot retains WAL if the upload is slower than the server, so watch the free space in `pg_wal`.
    let wal = data.join("pg_wal");
    let budget = SpaceBudget::of(&wal, &[&wal])?;
    budget
        .guard(with_sink(sink, move |sink| {
            // Give this blocking thread its own Tokio runtime, because after a failure the thread may outlive the main runtime.
            let runtime = &tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let engine = Postgres::new(settings)?;
            let backup = runtime.block_on(OnlineBackup::start(&engine))?;
            let wal = WalCopy::new(&data, backup.segment_size, backup.start);
            let (wal_polled_at, tablespaces, buffer) = (Instant::now(), BTreeMap::new(), vec![0; BUFFER_SIZE]);
            DataDirReader { sink, runtime, supervisor: &supervisor, backup, wal, wal_polled_at, tablespaces, buffer }
                .run(&engine, &data)
        }))
        .await
}

impl DataDirReader<'_> {
    fn run(mut self, engine: &Postgres, data: &Path) -> anyhow::Result<StreamedBackup> {
        let server = self.runtime.block_on(engine.status(QUERY_TIMEOUT))?;
        self.add_dir(data, Path::new(""))?;
        // Read `pg_control` last: on a replica, its minimum recovery point must cover every page that was read.
        self.sink.file(Path::new(CONTROL_FILE), 0o600, &*read_stable(&data.join(CONTROL_FILE))?)?;
        let invalid_databases = self.runtime.block_on(engine.invalid_databases(QUERY_TIMEOUT))?;
        self.wait_until_restorable()?;
        let (end, label) = self.runtime.block_on(self.backup.stop())?;
        self.wal.finish(self.sink, &end)?;
        // This query proves that the backup session is still open, so no rewind or reclone has replaced the WAL just stored.
        self.runtime.block_on(self.backup.release(self.backup.start))?;
        self.sink.file(Path::new(LABEL_FILE), 0o600, label.as_bytes())?;
        fixups::store(self.sink, &[Fixup::Tablespaces { original_locations: self.tablespaces }])?;
        let has_checksums = self.backup.checksummed_pages.is_some();
        Ok(StreamedBackup { server, position: Position::Postgres(end), invalid_databases, has_checksums })
    }

    /// Stores the contents of `source` under `path`.
    fn add_dir(&mut self, source: &Path, path: &Path) -> anyhow::Result<()> {
        let listed = fs::read_dir(source).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let names: BTreeSet<_> = ignore_not_found(listed, source)?.unwrap_or_default();
        for name in &names {
            let (source, path) = (source.join(name), path.join(name));
            let Some(meta) = ignore_not_found(source.symlink_metadata(), &source)? else { continue };
            match classify_path(&path, |sibling| names.contains(OsStr::new(sibling))) {
                FileAction::Skip => {}
                FileAction::EmptyDirectory => self.sink.folder(&path, 0o700)?,
                FileAction::Tablespace { oid } if meta.is_symlink() => self.add_tablespace(oid, &source, &path)?,
                _ if meta.is_symlink() && holds_data(&path) => {
                    bail!(
                        "{} is a symbolic link, so the backup would lack its data: use a mount or a tablespace",
                        source.display()
                    )
                }
                // Skip a tablespace located inside the data directory. It is stored through its link in `pg_tblspc`.
                _ if *name == *self.backup.version_dir && !path.starts_with("pg_tblspc") => {}
                _ if meta.is_dir() => {
                    self.sink.folder(&path, 0o700)?;
                    self.add_dir(&source, &path)?;
                }
                action if meta.is_file() => self.add_file(&source, &path, action)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn add_tablespace(&mut self, oid: u32, link: &Path, path: &Path) -> anyhow::Result<()> {
        let Some(location) = ignore_not_found(fs::read_link(link), link)? else { return Ok(()) };
        let visible = if location.is_absolute() { host_path(self.supervisor, &location) } else { link.to_owned() };
        let (source, inner) = (visible.join(&self.backup.version_dir), path.join(&self.backup.version_dir));
        ensure!(source.is_dir(), "cannot read the tablespace in {}: mount it for the archiver too", location.display());
        let source = fs::resolve_untrusted(&link.with_file_name(""), source)
            .with_context(|| format!("cannot follow {}", link.display()))?;
        self.tablespaces.insert(oid, location);
        self.sink.folder(path, 0o700)?;
        self.sink.folder(&inner, 0o700)?;
        self.add_dir(&source, &inner)
    }

    fn add_file(&mut self, source: &Path, path: &Path, action: FileAction) -> anyhow::Result<()> {
        let opened = OpenOptions::new().read(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(source);
        let Some(file) = ignore_not_found(opened, source)? else { return Ok(()) };
        let meta = file.metadata()?;
        // Read only up to the current length. WAL replay restores whatever is appended later.
        let (mut rest, mut offset) = ((&file).take(meta.len()), 0);
        loop {
            let length = rest.read(&mut self.buffer).with_context(|| format!("cannot read {}", source.display()))?;
            let bytes = &mut self.buffer[..length];
            if let (FileAction::MainFork { segment }, Some(pages)) = (action, self.backup.checksummed_pages) {
                verify_checksums(&file, segment.wrapping_mul(pages), offset, bytes)
                    .with_context(|| source.display().to_string())?;
            }
            self.sink.write(path, meta.mode() & 0o777, offset, bytes)?;
            if length == 0 {
                return Ok(self.sink.close(path)?);
            }
            offset += length as u64;
            if self.wal_polled_at.elapsed() >= WAL_POLL_INTERVAL {
                self.store_wal()?;
            }
        }
    }

    fn store_wal(&mut self) -> anyhow::Result<WalPosition> {
        let written = self.runtime.block_on(self.backup.written())?;
        self.wal.catch_up(self.sink, &written)?;
        self.runtime.block_on(self.backup.release(self.wal.next_segment))?;
        self.wal_polled_at = Instant::now();
        Ok(written)
    }

    /// Stores WAL until it suffices for a hot standby to accept connections, because a restore connects during recovery.
    fn wait_until_restorable(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        while !self.store_wal().and_then(|written| self.wal.accepts_connections_at(&written))? {
            ensure!(
                started.elapsed() < SUBXACT_TIMEOUT,
                "the backup has waited an hour for a transaction with more than 64 subtransactions: end it on the primary"
            );
            sleep(WAL_POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Verifies the checksums of the whole pages in `bytes`, which were read at `offset`. Rereads torn pages.
fn verify_checksums(file: &File, first_block: u32, offset: u64, bytes: &mut [u8]) -> anyhow::Result<()> {
    let aligned = offset.next_multiple_of(PAGE_SIZE as u64);
    let pages = bytes.get_mut(usize::try_from(aligned - offset)?..).unwrap_or_default().as_chunks_mut::<PAGE_SIZE>().0;
    for (number, page) in (aligned / PAGE_SIZE as u64..).zip(pages) {
        let (block, mut rereads) = (first_block.wrapping_add(number.try_into()?), 0..MAX_REREADS);
        while !is_valid(page, block) {
            ensure!(rereads.next().is_some(), "block {block} has a wrong checksum: reclone this member from a healthy one");
            sleep(REREAD_PAUSE);
            match file.read_exact_at(page, number * PAGE_SIZE as u64) {
                // The file was truncated. Recovery repeats the truncation, so a zeroed page will do.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => page.fill(0),
                read => read?,
            }
        }
    }
    Ok(())
}

/// Reads a file that the server overwrites in place, repeating until two reads agree.
fn read_stable(path: &Path) -> anyhow::Result<Vec<u8>> {
    let read = || fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    for _ in 0..MAX_REREADS {
        let bytes = read()?;
        sleep(Duration::from_millis(1));
        if bytes == read()? {
            return Ok(bytes);
        }
        sleep(REREAD_PAUSE);
    }
    bail!("{} changed during every read: repeat the backup", path.display())
}

fn ignore_not_found<T>(result: io::Result<T>, path: &Path) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}
