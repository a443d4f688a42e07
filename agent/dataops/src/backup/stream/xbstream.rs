//! Unpacks the output of `mariadb-backup --stream` into a sink, so that unchanged pages keep their offsets. Blocks.
//!
//! ```text
//!   chunk: magic (8), flags (1), type (1), path length (4), path, and by type:
//!     P  length (8), offset (8), CRC (4), bytes      S  offset of the next bytes (8)     E  end of the file
//!     R  length (4), new path                        D  delete
//! ```
//!
//! The tool resends an Aria or MyISAM table that was truncated meanwhile. It also rewrites the end of the Aria log.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use regent_archive::paged::Sink;
use regent_engine::mariadb::{DdlLog, POSITION_FILES};

use super::BUFFER;
use super::fixups::{self, Fixup, relative};

const MAGIC: &[u8; 8] = b"XBSTCK01";
/// Bounds a path and the position file.
const TEXT_MAX: u64 = 1 << 20;
/// `LOAD_FILE` reads no private file. The data directory itself is private.
pub(super) const MODE: u32 = 0o644;

#[derive(Default)]
struct Entry {
    is_open: bool,
    length: u64,
    overwrites: Vec<Fixup>,
}

struct Unpacker<'a> {
    sink: &'a mut Sink,
    files: BTreeMap<PathBuf, Entry>,
    patches: u64,
    buffer: Vec<u8>,
}

/// Stores everything but the position file, whose name and text it returns.
pub(super) fn unpack(mut input: impl BufRead, sink: &mut Sink) -> anyhow::Result<(PathBuf, String)> {
    let mut unpacker = Unpacker { sink, files: BTreeMap::new(), patches: 0, buffer: vec![0; BUFFER] };
    let (input, mut position) = (&mut input, None);
    while !input.fill_buf()?.is_empty() {
        ensure!(bytes(input)? == *MAGIC, "the output of mariadb-backup is not an xbstream");
        let ([_flags, kind], path) = (bytes(input)?, read_path(input)?);
        let is_position = POSITION_FILES.iter().any(|name| path == Path::new(name));
        match kind {
            b'P' => {
                let (length, offset) = (u64::from_le_bytes(bytes(input)?), u64::from_le_bytes(bytes(input)?));
                // The bytes have only crossed a local pipe.
                let _crc: [u8; 4] = bytes(input)?;
                match is_position {
                    true => position = Some((path, read_text(input, length)?)),
                    false => unpacker.write(&path, offset, length, input)?,
                }
            }
            b'S' => _ = bytes::<8>(input)?,
            b'E' => unpacker.close(&path)?,
            // A dropped database may exist again, with files that were already sent. `--prepare` removes its old tables.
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
        let (mut target, patch) = (path.to_owned(), Path::new(fixups::DIR).join(self.patches.to_string()));
        let file = self.open(path)?;
        let end = file.length;
        ensure!(offset <= end, "mariadb-backup left a gap in {}: set `backup.method: copy`", path.display());
        file.length = end.max(offset + length);
        if offset < end {
            file.overwrites.push(Fixup::Overwrite { path: path.to_owned(), offset, from: patch.clone() });
            (target, offset) = (patch, 0);
            self.patches += 1;
        }
        for done in (0..length).step_by(BUFFER) {
            let piece = &mut self.buffer[..usize::try_from(length - done)?.min(BUFFER)];
            input.read_exact(piece)?;
            self.sink.write(&target, MODE, offset + done, piece)?;
        }
        Ok(())
    }

    /// A file that is sent again replaces the earlier one.
    fn open(&mut self, path: &Path) -> anyhow::Result<&mut Entry> {
        let file = self.files.entry(path.to_owned()).or_default();
        if !file.is_open {
            *file = Entry { is_open: true, ..Entry::default() };
            for dir in path.ancestors().skip(1).filter(|dir| dir.file_name().is_some()) {
                self.sink.folder(dir, 0o700)?;
            }
            self.sink.remove(path)?;
            self.sink.write(path, MODE, 0, &[])?;
        }
        Ok(file)
    }

    fn close(&mut self, path: &Path) -> anyhow::Result<()> {
        self.open(path)?.is_open = false;
        Ok(self.sink.close(path)?)
    }
}

fn bytes<const N: usize>(input: &mut impl Read) -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

fn read_path(input: &mut impl Read) -> anyhow::Result<PathBuf> {
    let length = u32::from_le_bytes(bytes(input)?);
    relative(Path::new(&read_text(input, length.into())?))
}

fn read_text(input: &mut impl Read, length: u64) -> anyhow::Result<String> {
    let text = std::io::read_to_string(input.take(length.min(TEXT_MAX)))?;
    ensure!(text.len() as u64 == length, "the output of mariadb-backup is truncated");
    Ok(text)
}
