//! Chooses the tables and the ranges of rows that a drill compares. No I/O.

use std::cmp::Reverse;
use std::collections::VecDeque;

use regent_core::verify::{ChunkDigest, ChunkEnd, ChunkRead, Key, Table, TableChunk};

const RECENT_TABLES: usize = 12;
const MAX_TABLES: usize = 16;
const LARGE_CHUNK: u64 = 2000;
/// In a busy table, only a few rows stand still for long enough.
const SMALL_CHUNK: u64 = 10;
/// About as many PostgreSQL blocks as a large chunk has.
const TAIL_BLOCKS: u64 = 16;

/// The suspects, the `recent` tables with the most changed rows, and others from a random place of the list on.
pub(super) fn tables(suspects: &[Table], mut recent: Vec<(Table, u64)>, mut listed: Vec<Table>, random: u64) -> Vec<Table> {
    // A restore changes Regent's own tables.
    let is_users = |table: &Table| table.schema != "regent" && table.schema != "mysql" && table.schema != "?";
    recent.sort_by_key(|(_, rows)| Reverse(*rows));
    let recent = recent.into_iter().map(|(table, _)| table).filter(is_users).take(RECENT_TABLES);
    let start = usize::try_from(random % (listed.len() as u64).max(1)).unwrap_or(0);
    listed.rotate_left(start);
    let mut chosen = Vec::new();
    for table in suspects.iter().cloned().chain(recent).chain(listed.into_iter().filter(is_users)) {
        if chosen.len() < MAX_TABLES && !chosen.contains(&table) {
            chosen.push(table);
        }
    }
    chosen
}

/// The chunks that are still to be read. The first read of a table tells where its other chunks lie.
pub(super) struct Queue(VecDeque<TableChunk>);

impl Queue {
    pub(super) fn new(suspects: &[TableChunk], tables: Vec<Table>) -> Self {
        Self(suspects.iter().cloned().chain(tables.into_iter().map(|table| chunk(table, None, LARGE_CHUNK, None))).collect())
    }

    pub(super) fn next(&mut self) -> Option<TableChunk> {
        self.0.pop_front()
    }

    /// Returns the chunk with fixed bounds, and its digest. An empty new chunk is left out, because a queue looks like that.
    pub(super) fn on_read(&mut self, asked: TableChunk, read: ChunkRead, random: u64) -> Option<(TableChunk, ChunkDigest)> {
        let rows = if let ChunkDigest::Rows { rows, .. } = read.seen { rows } else { 0 };
        let is_first = matches!(asked.until, ChunkEnd::Rows { end: None, .. });
        if let Some(end) = read.end.filter(|_| is_first && rows > SMALL_CHUNK) {
            let inside = |share: u64| scaled(&end, |last, _| last / 1000 * (share % 1000) + last % 1000 * (share % 1000) / 1000);
            let tail = scaled(&end, |last, is_block| last.saturating_sub(if is_block { TAIL_BLOCKS } else { LARGE_CHUNK }));
            let large = [tail, inside(random)].into_iter().flatten().filter(|_| read.until.is_some());
            for (after, most) in large.map(|after| (Some(after), LARGE_CHUNK)).chain([(inside(random >> 32), SMALL_CHUNK)]) {
                self.0.push_front(chunk(asked.table.clone(), after, most, Some(end.clone())));
            }
        }
        if !matches!(asked.until, ChunkEnd::Rows { .. }) {
            return Some((asked, read.seen));
        }
        (rows > 0).then(|| (TableChunk { until: read.until.map_or(ChunkEnd::End, ChunkEnd::Key), ..asked }, read.seen))
    }
}

fn chunk(table: Table, after: Option<Key>, most: u64, end: Option<Key>) -> TableChunk {
    TableChunk { table, after, until: ChunkEnd::Rows { most, end } }
}

/// Changes the number in a key, which is an integer column or a PostgreSQL block. `None` for any other key.
fn scaled(key: &Key, change: impl Fn(u64, bool) -> u64) -> Option<Key> {
    match &key[..] {
        [tid] => Some(vec![format!("({},0)", change(tid.strip_prefix('(')?.split(',').next()?.parse().ok()?, true))]),
        [column, value] => Some(vec![column.clone(), change(value.parse().ok()?, false).to_string()]),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str) -> Table {
        Table { name: name.to_owned(), ..Table::default() }
    }

    #[test]
    fn sample_is_bounded_and_begins_with_the_most_changed_tables() {
        let listed: Vec<Table> = (0..500).map(|number| table(&number.to_string())).collect();
        let chosen = tables(&[table("suspect")], vec![(table("7"), 1), (table("499"), 90)], listed, 1100);
        assert_eq!(chosen[..5], ["suspect", "499", "7", "100", "101"].map(table));
        assert_eq!(chosen.last(), Some(&table("112")));
    }

    #[test]
    fn large_table_is_also_read_at_its_end_where_new_rows_are() {
        let key = |id: &str| Some(vec!["id".to_owned(), id.to_owned()]);
        let mut queue = Queue::new(&[], vec![table("orders")]);
        let (first, seen) = (queue.next().unwrap(), ChunkDigest::Rows { rows: 2000, digest: String::new() });
        queue.on_read(first, ChunkRead { until: key("2000"), end: key("1000000"), ..ChunkRead::new(seen) }, 250 << 32);
        let starts: Vec<_> = std::iter::from_fn(|| queue.next()).map(|chunk| chunk.after).collect();
        assert_eq!(starts, [key("250000"), key("0"), key("998000")]);
    }
}
