//! MySQL before 8.4.2: a relay log that ends within an event.
//!
//! A server that was killed while it received a large transaction leaves one. Its applier takes that for a read error and stands still for
//! ever, and with it all that is received and acknowledged later. Newer servers cut such an end off by themselves.
//!
//! ```text
//!   relay.000004   event | event | ev…          cut here: what follows was never acknowledged, and is received once more
//!   relay.000005   of the next server           a transaction without its end is rolled back, as after a lost connection
//! ```

use std::io::{BufReader, ErrorKind, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::error::Error;
use crate::files::no_follow;
use crate::relay::RELAY_LOG;
use regent_logformat::binlog::{FORMAT, HEADER, Header, MAGIC};
use regent_sys::fs::{self, File, OpenOptions};

/// No server sends a larger one.
const EVENT_MAX: u64 = (1 << 30) + (64 << 20);
const BUFFER: usize = 64 << 10;

/// Cuts the torn end off the newest relay log: how many bytes. For a server that does not run. What is damaged in another way stays.
///
/// # Errors
/// A file cannot be read or cut.
pub fn cut(data_dir: &Path) -> Result<u64, Error> {
    let index = data_dir.join(format!("{RELAY_LOG}.index"));
    let names = match fs::read_to_string(&index) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::path("read", &index)(error)),
    };
    let Some(newest) = names.lines().last().filter(|name| !name.is_empty()) else { return Ok(0) };
    let path = fs::named_in(data_dir, newest).map_err(Error::path("read", &index))?;
    let file = match OpenOptions::new().read(true).write(true).custom_flags(no_follow()).open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => return Err(Error::path("open", &path)(error)),
    };
    let size = file.metadata().map_err(Error::path("look at", &path))?.len();
    let Some(end) = torn_at(&file, size).map_err(Error::path("read", &path))? else { return Ok(0) };
    file.set_len(end).and_then(|()| file.sync_all()).map_err(Error::path("cut", &path))?;
    Ok(size - end)
}

/// Where the event begins that goes beyond the end of the file.
fn torn_at(file: &File, size: u64) -> std::io::Result<Option<u64>> {
    let mut reader = BufReader::with_capacity(BUFFER, file);
    let mut magic = [0; MAGIC.len()];
    if size <= MAGIC.len() as u64 || reader.read_exact(&mut magic).is_err() || magic != *MAGIC {
        return Ok(None);
    }
    let mut at = MAGIC.len() as u64;
    while at < size {
        let mut header = [0; HEADER];
        if size - at < HEADER as u64 {
            return Ok(Some(at));
        }
        reader.read_exact(&mut header)?;
        let Header { kind, length, .. } = Header::parse(&header);
        let is_first = at == MAGIC.len() as u64;
        if (is_first && kind != FORMAT) || length > EVENT_MAX {
            return Ok(None);
        }
        if length < HEADER as u64 {
            // The size of the file was written before its last pages were.
            return Ok((header == [0; HEADER] && is_empty(&mut reader)?).then_some(at));
        }
        if length > size - at {
            return Ok(Some(at));
        }
        reader.seek_relative(i64::try_from(length).unwrap_or(i64::MAX) - HEADER as i64)?;
        at += length;
    }
    Ok(None)
}

/// Whether only zeros follow.
fn is_empty(reader: &mut BufReader<&File>) -> std::io::Result<bool> {
    let mut chunk = vec![0; BUFFER];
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

    fn event(kind: u8, length: u32, there: usize) -> Vec<u8> {
        let mut event = vec![7; length as usize];
        event[4] = kind;
        event[9..13].copy_from_slice(&length.to_le_bytes());
        event.truncate(there);
        event
    }

    /// The log's length after the cut.
    fn after(log: &[Vec<u8>]) -> usize {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("relay.index"), "./relay.000003\n./relay.000004\n").unwrap();
        let path = dir.path().join("relay.000004");
        fs::write(&path, log.concat()).unwrap();
        let cut = cut(dir.path()).unwrap();
        let left = fs::read(&path).unwrap().len();
        assert_eq!(left + usize::try_from(cut).unwrap(), log.concat().len());
        left
    }

    #[test]
    fn only_an_event_that_did_not_come_whole_is_cut_off() {
        let (magic, format, gtid) = (MAGIC.to_vec(), event(FORMAT, 100, 100), event(33, 80, 80));
        let whole = [magic.clone(), format.clone(), gtid.clone()];
        assert_eq!(after(&whole), 184);
        for rest in [event(40, 90_000, 70_000), event(40, 90, 5), vec![0; 70_000]] {
            assert_eq!(after(&[magic.clone(), format.clone(), gtid.clone(), rest]), 184);
        }
        // Damaged in its middle, encrypted, or nothing yet: left to the server.
        let damaged = [magic.clone(), format, vec![0; 30], gtid.clone()];
        assert_eq!(after(&damaged), damaged.concat().len());
        assert_eq!(after(&[b"\xfdbin".to_vec(), gtid]), 84);
        assert_eq!(after(&[magic]), 4);
    }

    #[test]
    fn a_server_that_never_received_has_nothing_to_cut() {
        assert_eq!(cut(tempfile::tempdir().unwrap().path()).unwrap(), 0);
    }
}
