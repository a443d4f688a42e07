//! Streams the rows of one table as `INSERT` statements, in bounded memory.

use super::sink::ROW_END_VAR;
use super::{REJECT_VIEW_HINT, Sink, Table, statement_call, table_scan_call};
use crate::error::EngineError;
use crate::mysql_family::column::{Column, Kind};
use crate::mysql_family::exact_json;
use crate::mysql_family::session::{Call, RawRow, Session, identifier, literal};

/// A statement is sent once it has this many bytes.
const BATCH_BYTES: usize = 512 << 10;
/// A longer BLOB or TEXT value is read and written in chunks of this many characters.
const CHUNK_LEN: u64 = 256 << 10;

/// Copies the `count` rows that `session` sees.
pub(super) async fn copy(session: &mut Session, table: &Table, count: u64, sink: &mut Sink<'_>) -> Result<(), EngineError> {
    let copier = RowCopier::new(table);
    if count > 0 && copier.copy_small_rows(session, sink).await? < count {
        copier.copy_large_rows(session, sink).await?;
    }
    Ok(())
}

/// The literal for a value of [`Column::exact_value_sql`]. The value is written in hex if a character set conversion could change
/// it.
pub(super) fn value_literal(column: &Column, bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else { return if column.kind == Kind::RowEnd { ROW_END_VAR } else { "NULL" }.to_owned() };
    let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.'));
    let is_plain = |text: &str| match column.character_set.as_str() {
        _ if text.contains(|c: char| c.is_ascii_control() && c != '\n') => false,
        "utf8mb4" | "utf8mb3" | "utf8" => true,
        "" | "latin1" | "ascii" => text.is_ascii(),
        _ => false,
    };
    match (column.kind, std::str::from_utf8(bytes)) {
        (Kind::Number | Kind::Ordinal, Ok(text)) if is_number(text) => text.to_owned(),
        (Kind::Json, Ok(text)) => literal(text),
        (kind, Ok(text)) if kind != Kind::Vector && is_plain(text) => literal(text),
        _ => format!("x'{}'", hex::encode(bytes)),
    }
}

/// The rows of one transaction.
#[derive(Default)]
struct Batch {
    sql: String,
    statements: usize,
}

impl Batch {
    fn add(&mut self, insert: &str, values: &[String]) {
        if self.statements == 0 || values.iter().any(|value| exact_json::needs_temporary_tables(value)) {
            self.sql.extend([if self.statements == 0 { "" } else { ";\n" }, insert]);
            self.statements += 1;
        } else {
            self.sql.push(',');
        }
        self.sql.extend(["\n(", &values.join(","), ")"]);
    }

    async fn send(self, sink: &mut Sink<'_>) -> Result<(), EngineError> {
        match self.statements {
            0 => Ok(()),
            1 => sink.run(&self.sql).await,
            _ => sink.run(&format!("BEGIN;\n{};\nCOMMIT", self.sql)).await,
        }
    }
}

/// Builds and runs the `SELECT` and `INSERT` statements that copy the rows of one table.
struct RowCopier<'a> {
    columns: Vec<&'a Column>,
    source_table: String,
    insert_prefix: String,
    /// An expression for the byte length of a row's longest BLOB or TEXT value.
    max_length_sql: String,
}

impl<'a> RowCopier<'a> {
    fn new(table: &'a Table) -> Self {
        let columns: Vec<&Column> = table.columns.all.iter().filter(|column| !column.is_generated).collect();
        let names: Vec<String> = columns.iter().map(|column| identifier(&column.name)).collect();
        let large = columns.iter().filter(|column| column.kind == Kind::LargeObject);
        let lengths: String = large.map(|column| format!(", IFNULL(LENGTH({}), 0)", column.exact_value_sql())).collect();
        Self {
            source_table: format!("{} {REJECT_VIEW_HINT}", table.columns.table_reference(&table.database, &table.name)),
            insert_prefix: format!("INSERT INTO {} ({}) VALUES", identifier(&table.name), names.join(", ")),
            max_length_sql: format!("GREATEST(0, 0{lengths})"),
            columns,
        }
    }

    /// The select list: a value for each column, then the type hints of each JSON column, then `last`.
    fn select_list(&self, read: impl Fn(&Column) -> String, last: &str) -> String {
        let hints = self
            .columns
            .iter()
            .filter(|column| column.kind == Kind::Json)
            .map(|column| exact_json::type_hints_sql(&column.exact_value_sql()));
        let list = self.columns.iter().map(|column| read(column)).chain(hints).enumerate();
        list.map(|(index, expression)| format!("{expression} AS regent_{index}, ")).chain([last.to_owned()]).collect()
    }

    fn values(&self, row: &RawRow) -> Vec<String> {
        let mut hints = (self.columns.len()..).map(|index| row.get(index));
        let render = |(index, column): (usize, &&Column)| {
            let hints = if column.kind == Kind::Json { hints.next().flatten() } else { None };
            hints
                .and_then(|hints| exact_json::rebuild(row.get(index)?, hints))
                .unwrap_or_else(|| value_literal(column, row.get(index)))
        };
        self.columns.iter().enumerate().map(render).collect()
    }

    async fn copy_small_rows(&self, session: &mut Session, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        let sql = format!(
            "SELECT {} FROM {} WHERE {} <= {CHUNK_LEN}",
            self.select_list(Column::exact_value_sql, "0"),
            self.source_table,
            self.max_length_sql
        );
        let (mut cursor, mut batch, mut count) = (session.cursor(&statement_call(), sql)?, Batch::default(), 0);
        while let Some(row) = cursor.next(&self.row_deadline()).await? {
            batch.add(&self.insert_prefix, &self.values(&row));
            count += 1;
            if batch.sql.len() >= BATCH_BYTES {
                std::mem::take(&mut batch).send(sink).await?;
            }
        }
        batch.send(sink).await?;
        Ok(count)
    }

    /// The deadline for the next row. If the table has BLOB or TEXT columns, the query skips the rows with large values, so the
    /// server may scan the whole table before it returns a row.
    fn row_deadline(&self) -> Call {
        if self.columns.iter().any(|column| column.kind == Kind::LargeObject) { table_scan_call() } else { statement_call() }
    }

    /// Copies the rows with values longer than one chunk. The source returns such a row once per chunk, and the sink collects the
    /// chunks in user variables.
    async fn copy_large_rows(&self, session: &mut Session, sink: &mut Sink<'_>) -> Result<(), EngineError> {
        let (mut cursor, mut chunks) = (session.cursor(&statement_call(), self.select_chunks())?, 0);
        while let Some(row) = cursor.next(&table_scan_call()).await? {
            let large =
                |(index, column): (usize, &&Column)| Some((index, row.get(index).filter(|_| column.kind == Kind::LargeObject)?));
            let large: Vec<(usize, &[u8])> = self.columns.iter().enumerate().filter_map(large).collect();
            let number: u64 = row.text("regent_chunk").parse().unwrap_or_default();
            for (index, bytes) in &large {
                sink.run(&format!("SET @chunk_{index}_{number} = x'{}'", hex::encode(bytes))).await?;
            }
            chunks += 1;
            if row.text("regent_chunks").parse() == Ok(chunks) {
                let mut values = self.values(&row);
                for (index, _) in large {
                    let variables: Vec<String> = (0..chunks).map(|number| format!("@chunk_{index}_{number}")).collect();
                    values[index] = format!("CONCAT({})", variables.join(","));
                }
                sink.run(&format!("{} ({})", self.insert_prefix, values.join(","))).await?;
                chunks = 0;
            }
        }
        Ok(())
    }

    fn select_chunks(&self) -> String {
        let Self { source_table: source, max_length_sql: longest, .. } = self;
        let read = |column: &Column| match column.kind {
            Kind::LargeObject => format!("SUBSTRING({}, regent_chunk * {CHUNK_LEN} + 1, {CHUNK_LEN})", column.exact_value_sql()),
            _ => column.exact_value_sql(),
        };
        // Generates 64 × 64 chunk numbers, enough for 1 GiB, the largest packet.
        let digits = (0..64).map(|digit| format!("SELECT {digit} AS n")).collect::<Vec<_>>().join(" UNION ALL ");
        format!(
            "SELECT {} FROM {source} STRAIGHT_JOIN (SELECT DISTINCT a.n * 64 + b.n AS regent_chunk FROM ({digits}) a, ({digits}) b) regent_numbers \
             WHERE {longest} > {CHUNK_LEN} AND regent_chunk * {CHUNK_LEN} < {longest}",
            self.select_list(read, &format!("regent_chunk, ({longest} - 1) DIV {CHUNK_LEN} + 1 AS regent_chunks"))
        )
    }
}
