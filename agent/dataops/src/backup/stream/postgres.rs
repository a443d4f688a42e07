//! Streams a running PostgreSQL server by reading its files in backup mode.
//!
//! Files may change or vanish meanwhile, because the WAL of the backup repeats every such change. Tablespaces are stored inside
//! `pg_tblspc`.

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
use super::page_checksum::{PAGE, is_valid};
use super::pg_files::{CONTROL_FILE, LABEL_FILE, Rule, rule};
use super::pg_wal::WalCopy;
use super::{BUFFER, QUERY_TIMEOUT, Streamed, with_sink};
use crate::free_space::SpaceBudget;
use crate::postgres_binaries::host_path;

/// How often new WAL is stored.
const POLL: Duration = Duration::from_secs(1);
/// The longest wait for a transaction with many subtransactions.
const SUBXACT_TIMEOUT: Duration = Duration::from_secs(3600);
/// A read that overlaps a write may see half of it. It is repeated this often, after this pause.
const REREADS: usize = 50;
const REREAD_PAUSE: Duration = Duration::from_millis(20);

struct Reader<'a> {
    sink: &'a mut Sink,
    runtime: &'a Runtime,
    supervisor: &'a Supervisor,
    backup: OnlineBackup<'a>,
    wal: WalCopy,
    polled: Instant,
    tablespaces: BTreeMap<u32, PathBuf>,
    buffer: Vec<u8>,
}

pub(super) async fn read(config: &Config, settings: regent_engine::Config, sink: Sink) -> anyhow::Result<(Streamed, Sink)> {
    let supervisor = config.supervisor.clone().context("a witness has no database to back up")?;
    let data = settings.data_dir.clone();
    // The slot retains WAL while the repository is slower than the server.
    let wal = data.join("pg_wal");
    let budget = SpaceBudget::of(&wal, &[&wal])?;
    budget
        .guard(with_sink(sink, move |sink| {
            // After a failure this thread may outlive the caller's runtime.
            let runtime = &tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let engine = Postgres::new(settings)?;
            let backup = runtime.block_on(OnlineBackup::start(&engine))?;
            let wal = WalCopy::new(&data, backup.segment_size, backup.start);
            let (polled, tablespaces, buffer) = (Instant::now(), BTreeMap::new(), vec![0; BUFFER]);
            Reader { sink, runtime, supervisor: &supervisor, backup, wal, polled, tablespaces, buffer }.run(&engine, &data)
        }))
        .await
}

impl Reader<'_> {
    fn run(mut self, engine: &Postgres, data: &Path) -> anyhow::Result<Streamed> {
        let server = self.runtime.block_on(engine.status(QUERY_TIMEOUT))?;
        self.add_dir(data, Path::new(""))?;
        // On a replica, its minimum recovery point must cover every page that was read.
        self.sink.file(Path::new(CONTROL_FILE), 0o600, &*read_stable(&data.join(CONTROL_FILE))?)?;
        let invalid_databases = self.runtime.block_on(engine.invalid_databases(QUERY_TIMEOUT))?;
        self.wait_until_restorable()?;
        let (end, label) = self.runtime.block_on(self.backup.stop())?;
        self.wal.finish(self.sink, &end)?;
        // The session still lives, so no rewind or reclone has replaced that WAL.
        self.runtime.block_on(self.backup.release(self.backup.start))?;
        self.sink.file(Path::new(LABEL_FILE), 0o600, label.as_bytes())?;
        fixups::store(self.sink, &[Fixup::Tablespaces { original_locations: self.tablespaces }])?;
        let has_checksums = self.backup.checksummed_pages.is_some();
        Ok(Streamed { server, position: Position::Postgres(end), invalid_databases, has_checksums })
    }

    /// Stores the contents of `source` under `path`.
    fn add_dir(&mut self, source: &Path, path: &Path) -> anyhow::Result<()> {
        let listed = fs::read_dir(source).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
        let names: BTreeSet<_> = unless_vanished(listed, source)?.unwrap_or_default();
        for name in &names {
            let (source, path) = (source.join(name), path.join(name));
            let Some(meta) = unless_vanished(source.symlink_metadata(), &source)? else { continue };
            match rule(&path, |sibling| names.contains(OsStr::new(sibling))) {
                Rule::Skip => {}
                Rule::EmptyDirectory => self.sink.folder(&path, 0o700)?,
                Rule::Tablespace { oid } if meta.is_symlink() => self.add_tablespace(oid, &source, &path)?,
                _ if meta.is_symlink() && holds_data(&path) => {
                    bail!(
                        "{} is a symbolic link, so the backup would lack its data: use a mount or a tablespace",
                        source.display()
                    )
                }
                // A tablespace whose location lies in the data directory is stored through its link.
                _ if *name == *self.backup.version_dir && !path.starts_with("pg_tblspc") => {}
                _ if meta.is_dir() => {
                    self.sink.folder(&path, 0o700)?;
                    self.add_dir(&source, &path)?;
                }
                rule if meta.is_file() => self.add_file(&source, &path, rule)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn add_tablespace(&mut self, oid: u32, link: &Path, path: &Path) -> anyhow::Result<()> {
        let Some(location) = unless_vanished(fs::read_link(link), link)? else { return Ok(()) };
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

    fn add_file(&mut self, source: &Path, path: &Path, rule: Rule) -> anyhow::Result<()> {
        let opened = OpenOptions::new().read(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(source);
        let Some(file) = unless_vanished(opened, source)? else { return Ok(()) };
        let meta = file.metadata()?;
        // What is appended from now on is in the WAL.
        let (mut rest, mut offset) = ((&file).take(meta.len()), 0);
        loop {
            let length = rest.read(&mut self.buffer).with_context(|| format!("cannot read {}", source.display()))?;
            let bytes = &mut self.buffer[..length];
            if let (Rule::MainFork { segment }, Some(pages)) = (rule, self.backup.checksummed_pages) {
                verify(&file, segment.wrapping_mul(pages), offset, bytes).with_context(|| source.display().to_string())?;
            }
            self.sink.write(path, meta.mode() & 0o777, offset, bytes)?;
            if length == 0 {
                return Ok(self.sink.close(path)?);
            }
            offset += length as u64;
            if self.polled.elapsed() >= POLL {
                self.store_wal()?;
            }
        }
    }

    fn store_wal(&mut self) -> anyhow::Result<WalPosition> {
        let written = self.runtime.block_on(self.backup.written())?;
        self.wal.catch_up(self.sink, &written)?;
        self.runtime.block_on(self.backup.release(self.wal.next))?;
        self.polled = Instant::now();
        Ok(written)
    }

    /// A restore needs a connection to the server while that is still in recovery.
    fn wait_until_restorable(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        while !self.store_wal().and_then(|written| self.wal.opens_at(&written))? {
            ensure!(
                started.elapsed() < SUBXACT_TIMEOUT,
                "the backup has waited an hour for a transaction with more than 64 subtransactions: end it on the primary"
            );
            sleep(POLL);
        }
        Ok(())
    }
}

/// Checks the whole pages in `bytes`, which were read at `offset`, and replaces torn ones.
fn verify(file: &File, first_block: u32, offset: u64, bytes: &mut [u8]) -> anyhow::Result<()> {
    let aligned = offset.next_multiple_of(PAGE as u64);
    let pages = bytes.get_mut(usize::try_from(aligned - offset)?..).unwrap_or_default().as_chunks_mut::<PAGE>().0;
    for (number, page) in (aligned / PAGE as u64..).zip(pages) {
        let (block, mut rereads) = (first_block.wrapping_add(number.try_into()?), 0..REREADS);
        while !is_valid(page, block) {
            ensure!(rereads.next().is_some(), "block {block} has a wrong checksum: reclone this member from a healthy one");
            sleep(REREAD_PAUSE);
            match file.read_exact_at(page, number * PAGE as u64) {
                // Recovery repeats the truncation.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => page.fill(0),
                read => read?,
            }
        }
    }
    Ok(())
}

/// Reads a file that the server overwrites in place.
fn read_stable(path: &Path) -> anyhow::Result<Vec<u8>> {
    let read = || fs::read(path).with_context(|| format!("cannot read {}", path.display()));
    for _ in 0..REREADS {
        let bytes = read()?;
        sleep(Duration::from_millis(1));
        if bytes == read()? {
            return Ok(bytes);
        }
        sleep(REREAD_PAUSE);
    }
    bail!("{} changed during every read: repeat the backup", path.display())
}

fn unless_vanished<T>(result: io::Result<T>, path: &Path) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}
