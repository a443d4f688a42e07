//! Reads the transactions of archived binlogs, or copies them into one binlog. Uses blocking I/O.

use std::collections::HashMap;
use std::io::{self, BufReader, Read, Write};

use regent_core::EngineKind;
use regent_core::position::Position;
use regent_core::verify::Table;
use regent_engine::profiler::Statement;
use regent_logformat::binlog::{HEADER, Header, MAGIC};

use super::rows::{self, TableMap};
use super::source::Source;
use super::{Commit, Fields, MAX_CHANGES, Transaction};
use crate::binlog::{TxnStart, kind, txn_start};
use crate::catalogue::Span;

/// Only this much of an event is decoded. A larger row event has a single row, unless `binlog_row_event_max_size` was raised.
pub(super) const MAX_EVENT_BYTES: u64 = 4 << 20;
/// Statements with these first words only delimit row changes.
const CONTROL_WORDS: [&str; 5] = ["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "XA"];

/// Calls `found` for each transaction, once and in order.
pub(crate) fn read(engine: EngineKind, source: &mut Source, found: &mut dyn FnMut(Transaction)) -> io::Result<()> {
    let mut reader = Reader { engine, seen: Position::empty(engine), open: None, tables: HashMap::new(), found };
    while let Some(limit) = next_file(source) {
        let result = reader.read_events(source, &limit, 4);
        reader.end_transaction();
        // A failover can cut an event off. Its transaction is then beyond the limit.
        result.or_else(|error| if error.kind() == io::ErrorKind::UnexpectedEof { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// Writes the transactions within `span` as one binlog. Like a relay log, it has a format description for each source file.
pub(crate) fn export(engine: EngineKind, source: &mut Source, span: Span, output: &mut dyn Write) -> io::Result<()> {
    let mut seen = Position::empty(engine);
    output.write_all(MAGIC)?;
    while let Some(limit) = next_file(source) {
        let mut is_wanted = false;
        while let Some((header, mut event)) = next_header(source)? {
            let mut body = source.take(header.length - HEADER as u64);
            body.by_ref().take(MAX_EVENT_BYTES).read_to_end(&mut event)?;
            if let Some(start) = txn_start(&event) {
                is_wanted = is_new(&start, &limit, &mut seen) && (span.from..=span.to).contains(&start.timestamp);
            }
            let is_copied = header.kind == kind::FORMAT || is_wanted && !matches!(header.kind, kind::ROTATE | kind::STOP);
            if header.kind == kind::FORMAT {
                // Otherwise `mysqlbinlog` warns that the file is in use. The checksum does not cover this flag.
                event[17] &= !1;
            }
            let mut bytes = event.as_slice().chain(&mut body);
            if is_copied { io::copy(&mut bytes, output) } else { io::copy(&mut bytes, &mut io::sink()) }?;
            if is_copied && body.limit() > 0 {
                return Err(io::Error::other("a transaction ends in a gap of the archive: export the times before and after it"));
            }
        }
    }
    output.flush()
}

/// Moves to the first event of the next file that has its header, and returns that file's limit.
fn next_file(source: &mut Source) -> Option<Position> {
    loop {
        let (start, mut magic) = (source.next_file()?, [0; MAGIC.len()]);
        if start.offset == 0 && source.read_exact(&mut magic).is_ok() {
            return Some(start.limit);
        }
    }
}

/// Also returns the header's bytes. `None` at the end of the input.
fn next_header(input: &mut dyn Read) -> io::Result<Option<(Header, Vec<u8>)>> {
    let mut bytes = Vec::with_capacity(HEADER);
    input.take(HEADER as u64).read_to_end(&mut bytes)?;
    match bytes.first_chunk().map(Header::parse) {
        Some(header) if header.length < HEADER as u64 => Err(damaged()),
        header => Ok(header.map(|header| (header, bytes))),
    }
}

/// A new primary's binlog repeats transactions that its predecessor has archived.
fn is_new(start: &TxnStart, limit: &Position, seen: &mut Position) -> bool {
    let is_new = start.gtid.is_in(limit) && !start.gtid.is_in(seen);
    if is_new {
        start.gtid.add_to(seen);
    }
    is_new
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an event is damaged")
}

struct Reader<'a> {
    engine: EngineKind,
    seen: Position,
    open: Option<Transaction>,
    /// By the ID that row events name.
    tables: HashMap<u64, TableMap>,
    found: &'a mut dyn FnMut(Transaction),
}

impl Reader<'_> {
    /// Each event ends in `checksum_len` bytes, until a format description says otherwise.
    fn read_events(&mut self, input: &mut dyn Read, limit: &Position, mut checksum_len: usize) -> io::Result<()> {
        while let Some((header, mut event)) = next_header(input)? {
            let mut body = (&mut *input).take(header.length - HEADER as u64);
            if header.kind == kind::PAYLOAD {
                self.read_payload(&mut body, limit)?;
            } else {
                body.by_ref().take(MAX_EVENT_BYTES).read_to_end(&mut event)?;
                if header.kind == kind::FORMAT {
                    checksum_len = if event[event.len() - 5] == 1 { 4 } else { 0 };
                } else if let Some(start) = txn_start(&event) {
                    self.end_transaction();
                    let (is_new, changes) = (is_new(&start, limit, &mut self.seen), Vec::new());
                    self.open = is_new.then_some(Transaction { at: start.timestamp, changes, commit: Commit::Gtid(start.gtid) });
                } else if let Some(fields) = event.get(HEADER..event.len() - checksum_len) {
                    let _unreadable = self.on_event(header.kind, Fields(fields));
                }
            }
            io::copy(&mut body, &mut io::sink())?;
        }
        Ok(())
    }

    /// MySQL's `binlog_transaction_compression`: fields of type, length and value, a zero, and the transaction's events.
    fn read_payload(&mut self, body: &mut dyn Read, limit: &Position) -> io::Result<()> {
        const COMPRESSION_TYPE: u64 = 2;
        if self.open.is_none() {
            return Ok(());
        }
        let mut head = Vec::new();
        body.take(64).read_to_end(&mut head)?;
        let (mut fields, mut is_zstd) = (Fields(&head), true);
        while let kind @ 1.. = fields.packed().ok_or(io::ErrorKind::UnexpectedEof)? {
            let value = fields.packed().and_then(|length| fields.bytes(length)).ok_or(io::ErrorKind::UnexpectedEof)?;
            is_zstd &= kind != COMPRESSION_TYPE || value == [0];
        }
        let mut payload = fields.0.chain(body);
        if is_zstd {
            self.read_events(&mut BufReader::new(zstd::Decoder::new(payload)?.single_frame()), limit, 0)
        } else {
            self.read_events(&mut payload, limit, 0)
        }
    }

    fn on_event(&mut self, event_type: u8, mut body: Fields<'_>) -> Option<()> {
        let open = self.open.as_mut()?;
        if matches!(event_type, kind::QUERY | kind::MARIADB_QUERY_COMPRESSED) {
            let (database, sql) = query(event_type, body)?;
            let is_control = sql.split_whitespace().next().is_none_or(|word| CONTROL_WORDS.contains(&word));
            if !is_control {
                open.add_statement(Table { schema: database, ..Table::default() }, Statement::redact(self.engine, &sql).into());
            }
            return Some(());
        }
        let (table_id, _flags) = (body.number(6)?, body.number(2)?);
        if event_type == kind::TABLE_MAP {
            if self.tables.len() >= MAX_CHANGES {
                self.tables.clear();
            }
            self.tables.insert(table_id, TableMap::parse(body)?);
        } else {
            let (change, map) = (rows::change_kind(event_type)?, self.tables.get(&table_id)?);
            open.add_rows(change, &map.table, map.count_rows(event_type, body));
        }
        Some(())
    }

    fn end_transaction(&mut self) {
        self.tables.clear();
        self.open.take().into_iter().for_each(&mut *self.found);
    }
}

/// The default database and the text of a query event.
fn query(event_type: u8, mut body: Fields<'_>) -> Option<(String, String)> {
    let (_thread_and_time, database_len, _error, status_len) = (body.bytes(8)?, body.number(1)?, body.bytes(2)?, body.number(2)?);
    let (_status, database, _zero) = (body.bytes(status_len)?, body.bytes(database_len)?, body.bytes(1)?);
    let sql = if event_type == kind::QUERY { body.0.to_vec() } else { rows::inflate(body)? };
    Some((String::from_utf8_lossy(database).into_owned(), String::from_utf8_lossy(&sql).into_owned()))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::binlog::fixtures::{event, gtid};
    use crate::changes::source::of_files;

    const UUID: &str = "abababab-abab-abab-abab-abababababab";

    /// Deletes `rows` rows of `shop.orders (id int, note varchar(300))`.
    fn delete(number: u64, rows: usize) -> Vec<u8> {
        let map = [&[1, 0, 0, 0, 0, 0, 0, 0][..], b"\x04shop\0\x06orders\0", &[2, 3, 15, 2, 44, 1, 2], &[0; 4]].concat();
        let values = [0, 7, 0, 0, 0, 2, 0, b'h', b'i', 2, 8, 0, 0, 0].repeat(rows / 2);
        let deleted = [&[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 2, 3][..], &values, &[0; 4]].concat();
        [gtid(number), event(kind::TABLE_MAP, &map), event(32, &deleted), event(kind::XID, &[0; 12])].concat()
    }

    /// The first primary has logged a transaction 3 that the failover discarded, and was cut off in the next.
    fn failover() -> Source {
        let file = |last: u64, events: &[Vec<u8>]| {
            (Position::Mysql(format!("{UUID}:1-{last}").parse().unwrap()), [MAGIC.to_vec(), events.concat()].concat())
        };
        let torn = delete(4, 10)[..100].to_vec();
        of_files(vec![file(2, &[delete(1, 2), delete(2, 400), delete(3, 6), torn]), file(3, &[delete(2, 400), delete(3, 8)])])
    }

    fn found(mut source: Source) -> Vec<String> {
        let mut all = Vec::new();
        let mut add = |txn: Transaction| {
            let target = txn.target().replace(UUID, "");
            all.extend(txn.changes.iter().map(|each| format!("{target} {:?} {} {}", each.kind, each.table, each.rows)));
        };
        read(EngineKind::Mysql, &mut source, &mut add).unwrap();
        all
    }

    #[test]
    fn each_surviving_transaction_is_reported_once_with_its_rows() {
        assert_eq!(found(failover()), [":1 Delete shop.orders 2", ":2 Delete shop.orders 400", ":3 Delete shop.orders 8"]);
    }

    #[test]
    fn export_has_the_surviving_transactions_of_the_span() {
        let span = Span { from: Timestamp::from_microsecond(1_766_000_000_000_002).unwrap(), to: Timestamp::MAX };
        let mut exported = Vec::new();
        export(EngineKind::Mysql, &mut failover(), span, &mut exported).unwrap();
        assert_eq!(exported, [MAGIC.to_vec(), delete(2, 400), delete(3, 8)].concat());
    }
}
