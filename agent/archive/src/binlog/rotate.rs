//! Marks the end of one binlog among the relay logs of a MySQL replay.
//!
//! The parallel applier orders transactions by a logical clock that starts anew in each binlog file. Only a Rotate event makes it
//! wait for its workers and reset that clock (`Rotate_log_event::do_update_pos`). A receiver writes one whenever it connects. The
//! archived binlog of a former primary has none, and the next file's numbers may be lower. MySQL 8.0 then stops. Later versions
//! take every dependency for satisfied, and apply transactions in any order.

use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use regent_sys::fs::OpenOptions;

use super::{CRC, HEADER, Header, MAGIC, kind};

/// `LOG_EVENT_ARTIFICIAL_F`: the event is not from a binlog.
const ARTIFICIAL: u16 = 0x20;
const CHECKSUM_LEN: usize = 4;

/// Appends a Rotate event to the relay log at `path`, which must end between transactions. `next` names the file that follows.
pub(crate) fn append_rotate(path: &Path, next: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().read(true).append(true).open(path)?;
    let (mut header, mut algorithm) = ([0; HEADER], [0]);
    file.read_exact_at(&mut header, MAGIC.len() as u64)?;
    let format = Header::parse(&header);
    // The format description ends with the checksum algorithm of the file's events, and its own checksum.
    let end = MAGIC.len() as u64 + format.length;
    file.read_exact_at(&mut algorithm, end.saturating_sub(CHECKSUM_LEN as u64 + 1))?;
    file.write_all(&rotate_event(format.server, next, algorithm == [1]))
}

/// The applier ignores a Rotate event with its own server ID, so `server` is that of the binlog.
fn rotate_event(server: u32, next: &str, has_checksum: bool) -> Vec<u8> {
    let (timestamp, log_position, first_event) = (0_u32, 0_u32, MAGIC.len() as u64);
    let size = HEADER + size_of_val(&first_event) + next.len() + if has_checksum { CHECKSUM_LEN } else { 0 };
    let mut event = timestamp.to_le_bytes().to_vec();
    event.push(kind::ROTATE);
    event.extend([server, size as u32, log_position].map(u32::to_le_bytes).concat());
    event.extend(ARTIFICIAL.to_le_bytes());
    event.extend(first_event.to_le_bytes());
    event.extend(next.as_bytes());
    if has_checksum {
        event.extend(CRC.checksum(&event).to_le_bytes());
    }
    event
}
