//! MySQL before 8.4.2: truncates a relay log that ends in the middle of an event.
//!
//! This happens if the server is killed while receiving a large transaction. Its applier then stops permanently with a read
//! error, and applies nothing that is received and acknowledged later. Newer servers truncate the log themselves.
//!
//! ```text
//!   relay.000004   event | event | ev…          truncate here: the rest was never acknowledged, and is received again
//!   relay.000005   after the restart            the incomplete transaction is rolled back, as after a lost connection
//! ```

use std::io::{BufReader, ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub use crate::compat::torn_relay::*;
use crate::error::Error;
use crate::files::no_follow;
use crate::relay::RELAY_LOG;
use regent_logformat::binlog::{FORMAT, HEADER, Header, MAGIC};
use regent_sys::fs::{self, File, OpenOptions};

/// The largest event that a server sends.
const EVENT_MAX: u64 = (1 << 30) + (64 << 20);
const BUFFER_SIZE: usize = 64 << 10;

/// Truncates the torn event from the newest relay log, and returns the bytes removed. The server must be stopped. Other damage is
/// left unchanged.
pub fn truncate(data_dir: &Path) -> Result<u64, Error> {
    let index = data_dir.join(format!("{RELAY_LOG}.index"));
    let names = match fs::read_to_string(&index) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::path("read", &index)(error)),
    };
    let Some(newest) = names.lines().last().filter(|name| !name.is_empty()) else { return Ok(0) };
    let path = fs::resolve_untrusted(data_dir, newest).map_err(Error::path("read", &index))?;
    let file = match OpenOptions::new().read(true).write(true).custom_flags(no_follow()).open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::path("open", &path)(error)),
    };
    let size = file.metadata().map_err(Error::path("inspect", &path))?.len();
    let Some(end) = torn_event_offset(&file, size).map_err(Error::path("read", &path))? else { return Ok(0) };
    file.set_len(end).and_then(|()| file.sync_all()).map_err(Error::path("truncate", &path))?;
    Ok(size - end)
}

/// The offset of the event that extends beyond the end of the file.
fn torn_event_offset(file: &File, size: u64) -> std::io::Result<Option<u64>> {
    let mut reader = BufReader::with_capacity(BUFFER_SIZE, file);
    let mut magic = [0; MAGIC.len()];
    if size <= MAGIC.len() as u64 || reader.read_exact(&mut magic).is_err() || magic != *MAGIC {
        return Ok(None);
    }
    let mut offset = MAGIC.len() as u64;
    while offset < size {
        let mut header = [0; HEADER];
        if size - offset < HEADER as u64 {
            return Ok(Some(offset));
        }
        reader.read_exact(&mut header)?;
        let Header { kind, length, .. } = Header::parse(&header);
        let is_first = offset == MAGIC.len() as u64;
        if (is_first && kind != FORMAT) || length > EVENT_MAX {
            return Ok(None);
        }
        if length < HEADER as u64 {
            // Trailing zeros mean that the file size reached the disk before the last pages did, so truncate them too.
            return Ok((header == [0; HEADER] && only_zeros_follow(&mut reader)?).then_some(offset));
        }
        if length > size - offset {
            return Ok(Some(offset));
        }
        reader.seek_relative(i64::try_from(length).unwrap_or(i64::MAX) - HEADER as i64)?;
        offset += length;
    }
    Ok(None)
}

fn only_zeros_follow(reader: &mut BufReader<&File>) -> std::io::Result<bool> {
    let mut chunk = vec![0; BUFFER_SIZE];
    loop {
        match reader.read(&mut chunk)? {
            0 => return Ok(true),
            count if chunk[..count].iter().any(|byte| *byte != 0) => return Ok(false),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: u8, length: u32, written: usize) -> Vec<u8> {
        let mut event = vec![7; length as usize];
        event[4] = kind;
        event[9..13].copy_from_slice(&length.to_le_bytes());
        event.truncate(written);
        event
    }

    /// The log's length after truncation.
    fn truncated_len(log: &[Vec<u8>]) -> usize {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("relay.index"), "./relay.000003\n./relay.000004\n").unwrap();
        let path = dir.path().join("relay.000004");
        fs::write(&path, log.concat()).unwrap();
        let removed = truncate(dir.path()).unwrap();
        let left = fs::read(&path).unwrap().len();
        assert_eq!(left + usize::try_from(removed).unwrap(), log.concat().len());
        left
    }

    #[test]
    fn only_a_partly_received_event_is_truncated() {
        let (magic, format, gtid) = (MAGIC.to_vec(), event(FORMAT, 100, 100), event(33, 80, 80));
        let whole = [magic.clone(), format.clone(), gtid.clone()];
        assert_eq!(truncated_len(&whole), 184);
        for rest in [event(40, 90_000, 70_000), event(40, 90, 5), vec![0; 70_000]] {
            assert_eq!(truncated_len(&[magic.clone(), format.clone(), gtid.clone(), rest]), 184);
        }
        // Logs that are corrupt in the middle, encrypted or empty are left to the server.
        let damaged = [magic.clone(), format, vec![0; 30], gtid.clone()];
        assert_eq!(truncated_len(&damaged), damaged.concat().len());
        assert_eq!(truncated_len(&[b"\xfdbin".to_vec(), gtid]), 84);
        assert_eq!(truncated_len(&[magic]), 4);
    }

    #[test]
    fn nothing_is_truncated_without_a_relay_log() {
        assert_eq!(truncate(tempfile::tempdir().unwrap().path()).unwrap(), 0);
    }
}
