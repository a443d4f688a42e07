//! Counts the rows in a binlog's row events. Only the lengths of the values are decoded. No I/O.

use std::io::Read as _;

use regent_core::verify::Table;

use super::binlog::MAX_EVENT_BYTES;
use super::{ChangeKind, Fields};

const JSON: u64 = 245;
const PARTIAL_UPDATE: u8 = 39;

#[derive(Clone, Copy)]
enum Length {
    Fixed(u64),
    /// The value starts with its length, in this many bytes.
    Prefixed(u64),
}

/// A `Table_map` event, which precedes the row events of its table.
pub(super) struct TableMap {
    pub(super) table: Table,
    /// `None` if a type is unknown.
    columns: Option<Vec<Length>>,
    json_columns: u64,
}

/// The kind of change in a row event of this type.
pub(super) fn change_kind(event_type: u8) -> Option<ChangeKind> {
    match event_type {
        23 | 30 | 166 | 169 => Some(ChangeKind::Insert),
        24 | 31 | 167 | 170 | PARTIAL_UPDATE => Some(ChangeKind::Update),
        25 | 32 | 168 | 171 => Some(ChangeKind::Delete),
        _ => None,
    }
}

impl TableMap {
    /// `body` follows the table's ID and the flags.
    pub(super) fn parse(mut body: Fields<'_>) -> Option<Self> {
        let mut name = || {
            let length = body.number(1)?;
            Some(String::from_utf8_lossy(body.bytes(length + 1)?.split_last()?.1).into_owned())
        };
        let table = Table { database: String::new(), schema: name()?, name: name()? };
        let count = body.packed()?;
        let (types, _metadata_length) = (body.bytes(count)?, body.packed()?);
        Some(Self {
            table,
            columns: types.iter().map(|kind| value_length(u64::from(*kind), &mut body)).collect(),
            json_columns: types.iter().filter(|kind| u64::from(**kind) == JSON).count() as u64,
        })
    }

    /// `body` follows the table's ID and the flags. A row that is cut off or unreadable counts as the last one.
    pub(super) fn count_rows(&self, event_type: u8, body: Fields<'_>) -> u64 {
        let mut rows = 0;
        let _ends_early = self.visit_rows(event_type, body, &mut rows);
        rows.max(1)
    }

    fn visit_rows(&self, event_type: u8, mut body: Fields<'_>, rows: &mut u64) -> Option<()> {
        if matches!(event_type, 30..=PARTIAL_UPDATE | 169..) {
            let extra = body.number(2)?;
            body.bytes(extra.checked_sub(2)?)?;
        }
        let bitmap = body.packed()?.div_ceil(8);
        let before = self.present(body.bytes(bitmap)?)?;
        let is_update = change_kind(event_type) == Some(ChangeKind::Update);
        let after = if is_update { Some(self.present(body.bytes(bitmap)?)?) } else { None };
        let inflated = if event_type >= 166 { Some(inflate(body)?) } else { None };
        let mut body = inflated.as_deref().map_or(body, Fields);
        while !body.0.is_empty() && !before.is_empty() {
            *rows += 1;
            skip_row(&before, &mut body)?;
            if event_type == PARTIAL_UPDATE && body.packed()? & 1 == 1 {
                body.bytes(self.json_columns.div_ceil(8))?;
            }
            after.iter().try_for_each(|after| skip_row(after, &mut body))?;
        }
        Some(())
    }

    fn present(&self, bitmap: &[u8]) -> Option<Vec<Length>> {
        Some(self.columns.as_ref()?.iter().enumerate().filter(|(index, _)| bit(bitmap, *index)).map(|(_, each)| *each).collect())
    }
}

/// MariaDB's `log_bin_compress`: the size of the length, the length, and zlib data. The result may be cut off.
pub(super) fn inflate(mut compressed: Fields<'_>) -> Option<Vec<u8>> {
    let (length_size, mut plain) = (compressed.number(1)? & 7, Vec::new());
    compressed.bytes(length_size)?;
    let _cut_off = flate2::bufread::ZlibDecoder::new(compressed.0).take(MAX_EVENT_BYTES).read_to_end(&mut plain);
    Some(plain)
}

fn bit(bitmap: &[u8], index: usize) -> bool {
    bitmap.get(index / 8).is_some_and(|byte| byte >> (index % 8) & 1 == 1)
}

fn skip_row(columns: &[Length], row: &mut Fields<'_>) -> Option<()> {
    let nulls = row.bytes((columns.len() as u64).div_ceil(8))?;
    for (_, column) in columns.iter().enumerate().filter(|(index, _)| !bit(nulls, *index)) {
        let length = match *column {
            Length::Fixed(length) => length,
            Length::Prefixed(size) => row.number(size)?,
        };
        row.bytes(length)?;
    }
    Some(())
}

/// Consumes the metadata of a column of this type.
fn value_length(kind: u64, metadata: &mut Fields<'_>) -> Option<Length> {
    let text = |max_bytes: u64| Length::Prefixed(if max_bytes < 256 { 1 } else { 2 });
    let digits = |count: u64| count / 9 * 4 + (count % 9).div_ceil(2);
    Some(match kind {
        1 | 13 => Length::Fixed(1),
        2 => Length::Fixed(2),
        9 | 10 | 11 | 14 => Length::Fixed(3),
        3 | 7 => Length::Fixed(4),
        8 | 12 => Length::Fixed(8),
        // FLOAT and DOUBLE.
        4 | 5 => Length::Fixed(metadata.number(1)?),
        // TIMESTAMP, DATETIME and TIME, with a fraction.
        17 => Length::Fixed(4 + metadata.number(1)?.div_ceil(2)),
        18 => Length::Fixed(5 + metadata.number(1)?.div_ceil(2)),
        19 => Length::Fixed(3 + metadata.number(1)?.div_ceil(2)),
        // BIT.
        16 => Length::Fixed(metadata.number(1)?.div_ceil(8) + metadata.number(1)?),
        // DECIMAL.
        246 => {
            let (precision, scale) = (metadata.number(1)?, metadata.number(1)?);
            Length::Fixed(digits(precision.checked_sub(scale)?) + digits(scale))
        }
        15 | 141 | 253 => text(metadata.number(2)?),
        140 | 242 | JSON | 252 | 255 => Length::Prefixed(metadata.number(1)?),
        // CHAR keeps two bits of its length in the byte that tells it from ENUM and SET.
        254 => match (metadata.number(1)?, metadata.number(1)?) {
            (247 | 248, length) => Length::Fixed(length),
            (real_type, length) => text((!real_type & 0x30) << 4 | length),
        },
        // The hidden column of a multi-valued index.
        20 => {
            let size = match metadata.number(1)? {
                15 => 3,
                246 => 2,
                17..=19 => 1,
                _ => 0,
            };
            metadata.bytes(size).map(|_| Length::Prefixed(4))?
        }
        _ => return None,
    })
}
