//! Unpacks the output of `mariadb-backup --stream` into a sink, so that unchanged pages keep their offsets. Blocking I/O.
//!
//! ```text
//!   chunk: magic (8), flags (1), type (1), path length (4), path, and by type:
//!     P  length (8), offset (8), CRC (4), bytes      S  offset of the next bytes (8)     E  end of the file
//!     R  length (4), new path                        D  delete
//! ```
//!
//! `mariadb-backup` resends an Aria or MyISAM table that was truncated meanwhile, and rewrites the end of the Aria log. A resent
//! file replaces the stored one. Rewritten bytes are stored as patches that a restore applies.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use regent_archive::paged::Sink;
use regent_engine::mariadb::{DdlLog, POSITION_FILES};

use super::BUFFER_SIZE;
use super::fixups::{self, Fixup, checked_relative_path};

const MAGIC: &[u8; 8] = b"XBSTCK01";
/// Maximum bytes of a path, or of the file with the binlog position.
const MAX_TEXT_LEN: u64 = 1 << 20;
/// Files are world-readable, because Regent reads the binlog position file with `LOAD_FILE`, which requires that. The data
/// directory's own mode keeps other users out.
pub(super) const FILE_MODE: u32 = 0o644;

#[derive(Default)]
struct FileState {
    is_open: bool,
    length: u64,
    overwrites: Vec<Fixup>,
}

struct Unpacker<'a> {
    sink: &'a mut Sink,
    files: BTreeMap<PathBuf, FileState>,
    patch_count: u64,
    buffer: Vec<u8>,
}

/// Stores all files except the one with the binlog position, whose name and text it returns.
pub(super) fn unpack(mut input: impl BufRead, sink: &mut Sink) -> anyhow::Result<(PathBuf, String)> {
    let mut unpacker = Unpacker { sink, files: BTreeMap::new(), patch_count: 0, buffer: vec![0; BUFFER_SIZE] };
    let (input, mut position) = (&mut input, None);
    while !input.fill_buf()?.is_empty() {
        ensure!(read_array(input)? == *MAGIC, "the output of mariadb-backup is not an xbstream");
        let ([_flags, kind], path) = (read_array(input)?, read_path(input)?);
        let is_position = POSITION_FILES.iter().any(|name| path == Path::new(name));
        match kind {
            b'P' => {
                let (length, offset) = (u64::from_le_bytes(read_array(input)?), u64::from_le_bytes(read_array(input)?));
                // Skip the CRC check, because the bytes have only crossed a local pipe.
                let _crc: [u8; 4] = read_array(input)?;
                match is_position {
                    true => position = Some((path, read_text(input, length)?)),
                    false => unpacker.write(&path, offset, length, input)?,
                }
            }
            b'S' => _ = read_array::<8>(input)?,
            b'E' => unpacker.close(&path)?,
            // Ignore a dropped database: it may exist again, with files that were already sent. `--prepare` removes its old tables.
            b'D' if path.components().count() == 1 => {}
            b'D' | b'R' => return Err(DdlLog::unsafe_ddl(path.display()).into()),
            _ => bail!("mariadb-backup sent a chunk of the unknown type {kind}: set `backup.method: copy`"),
        }
    }
    fixups::store(unpacker.sink, &unpacker.files.into_values().flat_map(|file| file.overwrites).collect::<Vec<_>>())?;
    position.context("mariadb-backup recorded no binlog position")
}

impl Unpacker<'_> {
    fn write(&mut self, path: &Path, mut offset: u64, length: u64, input: &mut impl Read) -> anyhow::Result<()> {
        let (mut target, patch) = (path.to_owned(), Path::new(fixups::DIR).join(self.patch_count.to_string()));
        let file = self.open(path)?;
        let end = file.length;
        ensure!(offset <= end, "mariadb-backup left a gap in {}: set `backup.method: copy`", path.display());
        file.length = end.max(offset + length);
        if offset < end {
            file.overwrites.push(Fixup::Overwrite { path: path.to_owned(), offset, from: patch.clone() });
            (target, offset) = (patch, 0);
            self.patch_count += 1;
        }
        for done in (0..length).step_by(BUFFER_SIZE) {
            let piece = &mut self.buffer[..usize::try_from(length - done)?.min(BUFFER_SIZE)];
            input.read_exact(piece)?;
            self.sink.write(&target, FILE_MODE, offset + done, piece)?;
        }
        Ok(())
    }

    /// A file that is sent again replaces the earlier one.
    fn open(&mut self, path: &Path) -> anyhow::Result<&mut FileState> {
        let file = self.files.entry(path.to_owned()).or_default();
        if !file.is_open {
            *file = FileState { is_open: true, ..FileState::default() };
            for dir in path.ancestors().skip(1).filter(|dir| dir.file_name().is_some()) {
                self.sink.folder(dir, 0o700)?;
            }
            self.sink.remove(path)?;
            self.sink.write(path, FILE_MODE, 0, &[])?;
        }
        Ok(file)
    }

    fn close(&mut self, path: &Path) -> anyhow::Result<()> {
        self.open(path)?.is_open = false;
        Ok(self.sink.close(path)?)
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn read_path(input: &mut impl Read) -> anyhow::Result<PathBuf> {
    let length = u32::from_le_bytes(read_array(input)?);
    checked_relative_path(Path::new(&read_text(input, length.into())?))
}

fn read_text(input: &mut impl Read, length: u64) -> anyhow::Result<String> {
    let text = std::io::read_to_string(input.take(length.min(MAX_TEXT_LEN)))?;
    ensure!(text.len() as u64 == length, "the output of mariadb-backup is truncated");
    Ok(text)
}
