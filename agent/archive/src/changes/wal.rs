//! Reads the transactions of archived WAL. Uses blocking I/O.
//!
//! The WAL names files, not tables, so the names come from catalogs that were recorded meanwhile.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read as _};

use regent_core::position::Position;
use regent_core::verify::Table;
use regent_engine::traits::Relation;

use super::source::Source;
use super::{ChangeKind, Commit, Fields, MAX_CHANGES, Transaction};
use crate::wal::{self, PAGE_SIZE, Scanner, StopReason, TxnEnd, TxnLists};

/// Lower OIDs belong to the system catalogs.
const FIRST_USER_OID: u32 = 16_384;
/// Assumed until the first segment header.
const DEFAULT_SEGMENT_SIZE: u64 = 16 << 20;
/// A transaction that a crash has ended leaves no record, so the oldest are forgotten.
const MAX_OPEN: usize = 50_000;
const READ_SIZE: u64 = 1 << 20;

/// A database's OID, and a file number or OID in it.
type Key = (u32, u32);

/// The tables to which PostgreSQL's files and OIDs belong.
#[derive(Debug, Default)]
pub struct RelationNames {
    /// `None` for a TOAST table or a system catalog.
    files: HashMap<Key, Option<Table>>,
    oids: HashMap<Key, Table>,
}

impl RelationNames {
    /// Later names replace earlier ones.
    pub fn extend(&mut self, relations: Vec<Relation>) {
        for Relation { database, oid, file, table, .. } in relations {
            self.oids.extend(table.clone().map(|table| ((database, oid), table)));
            self.files.insert((database, file), table);
        }
    }

    /// Adds the relations of a live server. After a restore, it may have given a recorded number to another table.
    pub fn add_missing(&mut self, mut relations: Vec<Relation>) {
        relations.retain(|relation| !self.files.contains_key(&(relation.database, relation.file)));
        self.extend(relations);
    }

    fn database(&self, oid: u32) -> Table {
        self.oids.get(&(oid, 0)).cloned().unwrap_or_else(|| Table { database: format!("(OID {oid})"), ..Table::default() })
    }

    fn is_internal(&self, file: Key) -> bool {
        file.1 < FIRST_USER_OID || self.files.get(&file).is_some_and(Option::is_none)
    }

    fn table(&self, file: Key) -> Table {
        let unknown = || Table { schema: "?".to_owned(), name: format!("(file {})", file.1), ..self.database(file.0) };
        self.files.get(&file).cloned().flatten().unwrap_or_else(unknown)
    }
}

/// What a transaction or subtransaction has done so far.
#[derive(Default)]
struct Work {
    rows: BTreeMap<(Key, ChangeKind), u64>,
    /// The OIDs that it has locked exclusively.
    locked: BTreeSet<Key>,
    dropped_database: Option<u32>,
    has_created_file: bool,
}

impl Work {
    fn merge(&mut self, other: Self) {
        other.rows.into_iter().for_each(|(key, rows)| self.add_rows(key, rows));
        self.locked.extend(other.locked.into_iter().take(MAX_CHANGES.saturating_sub(self.locked.len())));
        self.dropped_database = self.dropped_database.or(other.dropped_database);
        self.has_created_file |= other.has_created_file;
    }

    fn add_rows(&mut self, key: (Key, ChangeKind), rows: u64) {
        if self.rows.len() < MAX_CHANGES || self.rows.contains_key(&key) {
            *self.rows.entry(key).or_default() += rows;
        }
    }
}

/// Calls `found` for each transaction, once and in order.
pub(crate) fn read(source: &mut Source, names: &RelationNames, found: &mut dyn FnMut(Transaction)) -> io::Result<()> {
    let mut reader = Reader { names, open: BTreeMap::new(), next_lsn: 0, found };
    let (mut continued, mut segment_size) = (None::<(u64, Scanner)>, DEFAULT_SEGMENT_SIZE);
    while let Some(start) = source.next_file() {
        let Position::Postgres(limit) = start.limit else { continue };
        // Records can be found only from a page header on.
        io::copy(&mut source.take(start.offset.next_multiple_of(PAGE_SIZE) - start.offset), &mut io::sink())?;
        let mut bytes = next_bytes(source)?;
        let Some(mut lsn) = bytes.get(8..).and_then(|address| Fields(address).number(8)) else { continue };
        let header_size = bytes.get(32..).filter(|_| start.offset == 0).and_then(|size| Fields(size).number(4));
        segment_size = header_size.filter(|size| size.is_power_of_two()).unwrap_or(segment_size);
        let same = continued.take().filter(|(expected, _)| *expected == lsn);
        let mut scanner = same.map_or_else(|| Scanner::new(segment_size, lsn), |(_, scanner)| scanner);
        loop {
            bytes.truncate(usize::try_from(limit.lsn.0.saturating_sub(lsn)).unwrap_or(usize::MAX));
            if bytes.is_empty() {
                continued = Some((lsn, scanner));
                break;
            }
            lsn += bytes.len() as u64;
            if scanner.visit(&bytes, &mut |lsn, record| reader.on_record(lsn, record)) == StopReason::End {
                break;
            }
            bytes = next_bytes(source)?;
        }
    }
    Ok(())
}

fn next_bytes(source: &mut Source) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(READ_SIZE).read_to_end(&mut bytes).map(|_| bytes)
}

struct Reader<'a> {
    names: &'a RelationNames,
    open: BTreeMap<u32, Work>,
    /// A new primary archives its first segment from the start, so earlier records are repetitions.
    next_lsn: u64,
    found: &'a mut dyn FnMut(Transaction),
}

impl Reader<'_> {
    fn on_record(&mut self, lsn: u64, record: &[u8]) -> bool {
        if lsn >= self.next_lsn {
            self.next_lsn = lsn + 1;
            match wal::txn_end(lsn, record) {
                Some(end) => self.on_end(end, &TxnLists::parse(record).unwrap_or_default()),
                None => _ = self.on_work(record),
            }
        }
        true
    }

    fn on_work(&mut self, record: &[u8]) -> Option<()> {
        let (xid, info, manager) = (Fields(record.get(4..)?).u32()?, *record.get(16)? & 0x70, *record.get(17)?);
        let main_data = || wal::main_data_offset(record).and_then(|at| record.get(at..)).map(Fields);
        let rows = match (manager, info) {
            (10, 0x00) => Some((ChangeKind::Insert, 1)),
            (10, 0x10) => Some((ChangeKind::Delete, 1)),
            (10, 0x20 | 0x40) => Some((ChangeKind::Update, 1)),
            (9, 0x50) => Some((ChangeKind::Insert, inserted_rows(record).unwrap_or(1))),
            _ => None,
        };
        if let Some((kind, rows)) = rows {
            let file = first_block(&mut Fields(record.get(24..)?))?;
            self.work(xid).add_rows((file, kind), rows);
            return Some(());
        }
        match (manager, info) {
            // A transaction names its subtransactions, 64 at a time.
            (1, 0x50) => {
                let mut data = main_data()?;
                let top = data.u32()?;
                let work = self.take(data.array(4)?);
                self.work(top).merge(work);
            }
            (2, 0x10) => self.work(xid).has_created_file = true,
            (4, 0x20) if xid != 0 => self.work(xid).dropped_database = main_data()?.u32(),
            // An exclusive lock. Each checkpoint repeats all of them, in a record without a transaction.
            (8, 0x00) if xid != 0 => {
                let mut lock = Fields(main_data()?.array(12)?.get(4..)?);
                self.work(xid).merge(Work { locked: BTreeSet::from([(lock.u32()?, lock.u32()?)]), ..Work::default() });
            }
            _ => {}
        }
        Some(())
    }

    fn work(&mut self, xid: u32) -> &mut Work {
        if self.open.len() >= MAX_OPEN && !self.open.contains_key(&xid) {
            self.open.pop_first();
        }
        self.open.entry(xid).or_default()
    }

    /// Removes the work of these transaction IDs.
    fn take(&mut self, xids: &[u8]) -> Work {
        let (mut all, mut xids) = (Work::default(), Fields(xids));
        while let Some(xid) = xids.u32() {
            self.open.remove(&xid).into_iter().for_each(|work| all.merge(work));
        }
        all
    }

    fn on_end(&mut self, end: TxnEnd, lists: &TxnLists<'_>) {
        let mut work = self.take(lists.subtransactions);
        work.merge(self.take(&end.xid.to_le_bytes()));
        if !end.is_commit {
            return;
        }
        let mut transaction = Transaction { at: end.timestamp, changes: Vec::new(), commit: Commit::Lsn(end.lsn) };
        self.add_ddl(&mut transaction, &work, lists.dropped_files);
        for (&(file, kind), &rows) in work.rows.iter().filter(|((file, _), _)| !self.names.is_internal(*file)) {
            transaction.add_rows(kind, &self.names.table(file), rows);
        }
        (self.found)(transaction);
    }

    fn add_ddl(&self, transaction: &mut Transaction, work: &Work, dropped_files: &[u8]) {
        let names = self.names;
        if let Some(database) = work.dropped_database.map(|oid| names.database(oid)) {
            transaction.add_statement(database.clone(), format!("DROP DATABASE {}", database.database));
        }
        let dropped: Vec<Key> = dropped_files.chunks_exact(12).filter_map(|locator| file_of(&mut Fields(locator))).collect();
        let verb = if work.has_created_file { "TRUNCATE, rewrite or drop" } else { "DROP TABLE" };
        for table in dropped.iter().filter_map(|file| names.files.get(file)?.as_ref()) {
            transaction.add_statement(table.clone(), format!("{verb} {table}"));
        }
        // `LOCK TABLE` and autovacuum take the same lock, but change no catalog row.
        let is_ddl = work.rows.keys().any(|(file, _)| names.is_internal(*file));
        for table in work.locked.iter().filter(|_| is_ddl).filter_map(|oid| names.oids.get(oid)) {
            if transaction.changes.iter().all(|change| change.table != *table) {
                transaction.add_statement(table.clone(), format!("DDL on {table}"));
            }
        }
        if let Some(file) = dropped.iter().find(|file| transaction.changes.is_empty() && !names.is_internal(**file)) {
            transaction.add_statement(names.table(*file), format!("{verb} {}", names.table(*file)));
        }
    }
}

/// Reads a `RelFileLocator`: tablespace, database, file.
fn file_of(locator: &mut Fields<'_>) -> Option<Key> {
    locator.u32().and_then(|_tablespace| locator.u32().zip(locator.u32()))
}

/// Reads a record's first block reference: ID, flags, data length, the header of any page image, file, block number.
fn first_block(headers: &mut Fields<'_>) -> Option<Key> {
    const HAS_IMAGE: u64 = 0x10;
    const HAS_HOLE: u64 = 0x01;
    const IS_COMPRESSED: u64 = 0x1c;
    let (_id, flags, _length) = (headers.number(1).filter(|id| *id == 0)?, headers.number(1)?, headers.number(2)?);
    if flags & HAS_IMAGE != 0 {
        let (_length_and_hole, image) = (headers.number(4)?, headers.number(1)?);
        headers.bytes(if image & HAS_HOLE != 0 && image & IS_COMPRESSED != 0 { 2 } else { 0 })?;
    }
    file_of(headers).filter(|_| headers.u32().is_some())
}

/// The rows of a multi-insert, as `COPY` writes it. Their number follows the flags of the main data, which end the record.
fn inserted_rows(record: &[u8]) -> Option<u64> {
    let mut headers = Fields(record.get(24..)?);
    first_block(&mut headers)?;
    let length = loop {
        match headers.number(1)? {
            252 => headers.bytes(4)?,
            253 => headers.bytes(2)?,
            254 => break headers.number(4)?,
            255 => break headers.number(1)?,
            _ => return None,
        };
    };
    Fields(record.get(record.len().checked_sub(usize::try_from(length).ok()?)? + 2..)?).number(2)
}
