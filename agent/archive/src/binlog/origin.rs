//! Tells a MariaDB server's own transactions from those that it has replicated.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use regent_sys::fs::OpenOptions;

use super::{HEADER, Header, MAGIC, kind};

/// The ID of the server that wrote the binlog at `path`.
pub(crate) fn writer_id(path: &Path) -> io::Result<u32> {
    let mut header = [0; HEADER];
    OpenOptions::new().read(true).open(path)?.read_exact_at(&mut header, MAGIC.len() as u64)?;
    Ok(Header::parse(&header).server)
}

/// The file offset of each transaction in `bytes`, and the ID of the server that committed it. `start` is the offset of `bytes`,
/// which must begin with the file or with an event.
pub(crate) fn mariadb_origins(start: u64, bytes: &[u8]) -> Vec<(u64, u32)> {
    let (mut origins, mut at) = (Vec::new(), if start == 0 { MAGIC.len() } else { 0 });
    while let Some(header) = bytes.get(at..).and_then(<[u8]>::first_chunk).map(Header::parse) {
        if header.kind == kind::MARIADB_GTID {
            origins.push((start + at as u64, header.server));
        }
        at += HEADER.max(header.length as usize);
    }
    origins
}
