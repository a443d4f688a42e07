//! The SQL statements in a binary log.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::events::number;
use super::{HEADER, MAGIC, kind};

static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC);

/// Calls `visitor` with the default database and the text of each statement. It returns whether it has edited the text.
pub(super) fn visit(path: &Path, mut visitor: impl FnMut(&[u8], &mut [u8]) -> bool) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let (mut reader, mut offset) = (BufReader::new(&file), MAGIC.len() as u64);
    reader.seek_relative(offset.cast_signed())?;
    while !reader.fill_buf()?.is_empty() {
        let mut event = vec![0; HEADER];
        reader.read_exact(&mut event)?;
        let body = number(&event, 9, 4).and_then(|size| size.checked_sub(HEADER as u64)).ok_or(io::ErrorKind::InvalidData)?;
        if event[4] == kind::QUERY {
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

/// `None` if the query event stays as it is.
fn edit(event: &mut [u8], visitor: &mut impl FnMut(&[u8], &mut [u8]) -> bool) -> Option<()> {
    let database = HEADER + 13 + usize::try_from(number(event, HEADER + 11, 2)?).ok()?;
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

/// Words, quoted texts and single signs. Comments are skipped, except those that the server executes.
pub(super) fn tokens(sql: &[u8]) -> Vec<Range<usize>> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while at < sql.len() {
        let rest = &sql[at..];
        let through = |end: &[u8]| rest.windows(end.len()).position(|some| some == end).map_or(rest.len(), |at| at + end.len());
        let word = rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)).count();
        let (length, counts) = match rest {
            [b'/', b'*', b'!', ..] | [b'/', b'*', b'M', b'!', ..] => (through(b"!"), false),
            [b'/', b'*', ..] => (through(b"*/"), false),
            [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => (through(b"\n"), false),
            [b'\'' | b'"' | b'`', ..] => (quoted(rest), true),
            _ => (word.max(1), !rest[0].is_ascii_whitespace()),
        };
        tokens.extend(counts.then_some(at..at + length));
        at += length;
    }
    tokens
}

/// The length of the quoted text with which `sql` begins.
fn quoted(sql: &[u8]) -> usize {
    let (quote, mut at) = (sql[0], 1);
    while let Some(&byte) = sql.get(at) {
        let escapes = (byte == b'\\' && quote != b'`') || (byte == quote && sql.get(at + 1) == Some(&quote));
        if byte == quote && !escapes {
            return at + 1;
        }
        at += 1 + usize::from(escapes);
    }
    sql.len()
}
