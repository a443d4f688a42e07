//! Reads and edits the SQL statements in a relay log.

use std::io::{self, BufRead as _, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use regent_sys::fs::OpenOptions;

use super::events::uint_at;
use super::scheduled::ScheduledEvents;
use super::{CRC, HEADER, Header, MAGIC, directories, kind};

/// Blanks the `DATA DIRECTORY` and `INDEX DIRECTORY` options in a relay log, and records the status of its scheduled events.
pub(crate) fn prepare_replay(path: &Path, events: &mut ScheduledEvents) -> io::Result<()> {
    visit(path, |database, sql| {
        events.track(&String::from_utf8_lossy(database).to_lowercase(), sql);
        directories::blank_directory_options(sql)
    })
}

/// Calls `visitor` with the default database and the text of each statement. The visitor returns whether it edited the text.
fn visit(path: &Path, mut visitor: impl FnMut(&[u8], &mut [u8]) -> bool) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let (mut reader, mut offset) = (BufReader::new(&file), MAGIC.len() as u64);
    reader.seek_relative(offset.cast_signed())?;
    while !reader.fill_buf()?.is_empty() {
        let mut bytes = [0; HEADER];
        reader.read_exact(&mut bytes)?;
        let header = Header::parse(&bytes);
        let body = header.length.checked_sub(HEADER as u64).ok_or(io::ErrorKind::InvalidData)?;
        if header.kind == kind::QUERY {
            let mut event = bytes.to_vec();
            reader.by_ref().take(body).read_to_end(&mut event)?;
            if edit(&mut event, &mut visitor).is_some() {
                file.write_all_at(&event, offset)?;
            }
        } else {
            reader.seek_relative(body.cast_signed())?;
        }
        offset += HEADER as u64 + body;
    }
    Ok(())
}

/// Passes a query event to `visitor`, and updates its checksum. `None` if the event is unchanged.
fn edit(event: &mut [u8], visitor: &mut impl FnMut(&[u8], &mut [u8]) -> bool) -> Option<()> {
    let database = HEADER + 13 + usize::try_from(uint_at(event, HEADER + 11, 2)?).ok()?;
    let database = database..database + usize::from(*event.get(HEADER + 8)?);
    let mut visit = |bytes: &mut [u8]| {
        let (head, sql) = bytes.split_at_mut_checked(database.end + 1)?;
        visitor(&head[database.clone()], sql).then_some(())
    };
    match event.split_last_chunk_mut::<4>()? {
        (before, last) if CRC.checksum(before).to_le_bytes() == *last => {
            visit(before).map(|()| *last = CRC.checksum(before).to_le_bytes())
        }
        _ => visit(event),
    }
}
