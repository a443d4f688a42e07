//! Reads the transactions of the server's binlog, newest first, with bounded memory.

use regent_core::errant::is_harmless;

use super::session::{Call, Row, Session, SqlError, literal};

/// Events read at a time.
const PAGE_SIZE: usize = 2000;
/// The offset of a file's first event.
const FIRST_OFFSET: u64 = 4;

pub(crate) struct Transaction {
    pub(crate) gtid: String,
    /// Whether the transaction changed neither rows nor definitions.
    pub(crate) is_harmless: bool,
}

/// A backward reader of the binlog. Its lists hold the files, page offsets and events still to read, oldest first.
pub(crate) struct BinlogTail {
    files: Vec<String>,
    current_file: String,
    page_offsets: Vec<u64>,
    events: Vec<Row>,
}

impl BinlogTail {
    pub(crate) async fn open(sql: &mut Session, call: &Call) -> Result<Self, SqlError> {
        let files = sql.rows(call, "SHOW BINARY LOGS").await?.iter().map(|row| literal(row.text("Log_name"))).collect();
        Ok(Self { files, current_file: String::new(), page_offsets: Vec::new(), events: Vec::new() })
    }

    /// MySQL only: skips files, newest first, while the predicate holds for their `Previous_gtids` set.
    pub(crate) async fn skip_files(
        &mut self,
        sql: &mut Session,
        call: &Call,
        should_skip: impl Fn(&str) -> bool,
    ) -> Result<(), SqlError> {
        while let Some(file) = self.files.last() {
            let head = sql.rows(call, &format!("SHOW BINLOG EVENTS IN {file} LIMIT 2")).await?;
            if !head.iter().any(|event| event.text("Event_type") == "Previous_gtids" && should_skip(event.text("Info"))) {
                break;
            }
            self.files.pop();
        }
        Ok(())
    }

    pub(crate) async fn previous_transaction(&mut self, sql: &mut Session, call: &Call) -> Result<Option<Transaction>, SqlError> {
        let mut harmless = true;
        while let Some(event) = self.previous_event(sql, call).await? {
            let info = event.text("Info");
            match event.text("Event_type") {
                "Gtid" | "Gtid_tagged" => {
                    return Ok(Some(Transaction { gtid: extract_gtid(info).to_owned(), is_harmless: harmless }));
                }
                "Query" | "Query_compressed" => harmless &= is_harmless(info),
                "Format_desc" | "Previous_gtids" | "Gtid_list" | "Binlog_checkpoint" | "Start_encryption" | "Rotate" | "Stop" => {
                }
                _ => harmless = false,
            }
        }
        Ok(None)
    }

    async fn previous_event(&mut self, sql: &mut Session, call: &Call) -> Result<Option<Row>, SqlError> {
        while self.events.is_empty() {
            if let Some(offset) = self.page_offsets.pop() {
                self.events = sql
                    .rows(call, &format!("SHOW BINLOG EVENTS IN {} FROM {offset} LIMIT {PAGE_SIZE}", self.current_file))
                    .await?;
            } else if let Some(file) = self.files.pop() {
                self.page_offsets = find_page_offsets(sql, call, &file).await?;
                self.current_file = file;
            } else {
                break;
            }
        }
        Ok(self.events.pop())
    }
}

/// Finds the offset of each page of events, for reading backwards. The server reads only forwards, but skips events much faster
/// than it sends them.
async fn find_page_offsets(sql: &mut Session, call: &Call, file: &str) -> Result<Vec<u64>, SqlError> {
    let (mut pages, mut next) = (Vec::new(), Some(FIRST_OFFSET));
    while let Some(offset) = next {
        pages.push(offset);
        let event = sql.row(call, &format!("SHOW BINLOG EVENTS IN {file} FROM {offset} LIMIT {PAGE_SIZE}, 1")).await?;
        next = event.and_then(|event| event.number("Pos")).filter(|next| *next > offset);
    }
    Ok(pages)
}

/// Extracts the GTID from the `Info` column of a GTID event. MySQL prints `SET @@SESSION.GTID_NEXT= 'uuid:7'`, and MariaDB
/// `BEGIN GTID 0-1-7 cid=9`.
pub(crate) fn extract_gtid(info: &str) -> &str {
    let mariadb = info.rsplit_once("GTID ").and_then(|(_, rest)| rest.split(' ').next());
    mariadb.or_else(|| info.split('\'').nth(1)).unwrap_or_default()
}
