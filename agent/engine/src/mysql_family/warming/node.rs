//! Parses a page of an InnoDB index in the row format `COMPACT` or `DYNAMIC`. The page may be torn, freed or encrypted.

use super::key::{Column, Key, Length};

// Offsets in a page.
const PAGE_TYPE: usize = 24;
const HEAP_TOP: usize = 40;
const GARBAGE_BYTES: usize = 46;
const RECORD_COUNT: usize = 54;
const LEVEL: usize = 64;
const INDEX_ID: std::ops::Range<usize> = 66..74;
const INFIMUM: usize = 99;
const SUPREMUM: usize = 112;
const HEAP_START: usize = 120;

/// An index page, and MariaDB's root page after an instant `ALTER TABLE`.
const INDEX_TYPES: [usize; 2] = [17855, 18];
const RECORD_HEADER_BYTES: usize = 5;
/// A table has at most 1017 columns.
const NULL_BYTES_MAX: usize = 128;

pub(super) struct Node {
    pub(super) index_id: u64,
    /// 0 for a leaf.
    pub(super) level: usize,
    /// The first key and the page number of each child, in key order.
    pub(super) children: Vec<(Key, u32)>,
}

impl Node {
    pub(super) fn parse(page: &[u8], columns: &[Column]) -> Option<Self> {
        let level = word(page, LEVEL).filter(|_| word(page, PAGE_TYPE).is_some_and(|kind| INDEX_TYPES.contains(&kind)))?;
        // The size of the NULL bitmap depends on the table's history. Only the right one makes the records fill the heap.
        let children = if level == 0 {
            Vec::new()
        } else {
            (0..=NULL_BYTES_MAX).find_map(|null_bytes| children(page, columns, null_bytes))?
        };
        Some(Self { index_id: u64::from_be_bytes(page.get(INDEX_ID)?.try_into().ok()?), level, children })
    }
}

fn word(page: &[u8], offset: usize) -> Option<usize> {
    Some(u16::from_be_bytes(*page.get(offset..)?.first_chunk()?).into())
}

fn children(page: &[u8], columns: &[Column], null_bytes: usize) -> Option<Vec<(Key, u32)>> {
    let next = |origin: usize| Some((origin + word(page, origin.checked_sub(2)?)?) % page.len());
    let mut bytes_left = word(page, HEAP_TOP)?.checked_sub(HEAP_START + word(page, GARBAGE_BYTES)?)?;
    let (mut origin, mut children) = (next(INFIMUM)?, Vec::new());
    for _ in 0..word(page, RECORD_COUNT)? {
        let (key, child, size) = record(page, origin, columns, null_bytes)?;
        children.push((key, child));
        (origin, bytes_left) = (next(origin)?, bytes_left.checked_sub(size)?);
    }
    (origin == SUPREMUM && bytes_left == 0).then_some(children)
}

/// A node pointer's key, child and size. Its header, NULL bitmap and lengths run backwards from `origin`.
fn record(page: &[u8], origin: usize, columns: &[Column], null_bytes: usize) -> Option<(Key, u32, usize)> {
    let (mut before, mut after) = page.split_at_checked(origin)?;
    let header = before.split_off(origin.checked_sub(RECORD_HEADER_BYTES + null_bytes)?..)?;
    let mut nulls = header[..null_bytes].iter().rev().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
    let mut key = Key::new();
    for column in columns {
        if column.is_nullable && nulls.next()? {
            key.push(None);
            continue;
        }
        let length = match column.length {
            Length::Fixed(length) => length,
            Length::AtMost(max) => match usize::from(*before.split_off_last()?) {
                high @ 0x80.. if max > 255 => (high & 0x3f) << 8 | usize::from(*before.split_off_last()?),
                length => length,
            },
        };
        key.push(Some(after.split_off(..length)?.to_vec()));
    }
    let child = u32::from_be_bytes(after.split_off(..4)?.try_into().ok()?);
    Some((key, child, page.len() - before.len() - after.len()))
}

#[cfg(test)]
mod tests {
    use super::super::key::{Format, range_condition};
    use super::*;

    /// A page of level 1 whose only record has the key ('ab', -1) and the child 7.
    fn page() -> (Vec<u8>, [Column; 2]) {
        let mut page = vec![0; 256];
        page[120..137].copy_from_slice(&[2, 0, 0, 0, 0, 0xff, 0xf1, b'a', b'b', 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 7]);
        for (offset, value) in [(PAGE_TYPE, 17855_u16), (HEAP_TOP, 137), (RECORD_COUNT, 1), (LEVEL, 1), (INFIMUM - 2, 28)] {
            page[offset..offset + 2].copy_from_slice(&value.to_be_bytes());
        }
        let column = |name: &str, format, length| Column { quoted_name: name.to_owned(), format, length, is_nullable: false };
        (
            page,
            [column("a", Format::Text("ascii".to_owned()), Length::AtMost(300)), column("b", Format::Signed, Length::Fixed(4))],
        )
    }

    #[test]
    fn a_node_pointer_becomes_a_condition() {
        let (page, columns) = page();
        let (key, child) = &Node::parse(&page, &columns).unwrap().children[0];
        let expected = "(a > _ascii X'6162' OR a <=> _ascii X'6162' AND (b > -1 OR b <=> -1 AND true)) AND TRUE";
        assert_eq!((range_condition(&columns, Some(key), None).as_str(), *child), (expected, 7));
    }

    #[test]
    fn damaged_pages_yield_at_most_the_records_that_fit() {
        let (page, columns) = page();
        for (offset, value) in (0..page.len()).flat_map(|offset| [0, 1, 0x7f, 0x80, 0xff].map(|value| (offset, value))) {
            let mut damaged = page.clone();
            damaged[offset] = value;
            for bytes in [&damaged[..], &page[..offset]] {
                assert!(Node::parse(bytes, &columns).is_none_or(|node| node.children.len() <= 1));
            }
        }
    }
}
