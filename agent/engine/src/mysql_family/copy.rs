//! The logical copy of MySQL and MariaDB, for partial restores and online migrations alike.
//!
//! `mysqldump` is not used, because its text output loses `FLOAT` digits, JSON decimals and bytes without a Unicode mapping, and
//! its snapshot cannot be shared. This module reads stored values, and compares each copied table with the source in the same
//! snapshot.

mod create_table;
mod program;
mod rows;
mod script_text;
mod sink;
mod table;

use std::time::Duration;

pub(crate) use program::{Kind as ProgramKind, Program};
pub(crate) use sink::Sink;
pub(crate) use table::{Storage, Table};

use super::session::{Call, Session, Target, identifier, literal};
use super::tokens;
use crate::error::{EngineError, Fault};

/// For one statement, or one row of a result.
const STEP_TIMEOUT: Duration = Duration::from_secs(1800);
/// For a statement that reads a whole table before it answers.
const SCAN_TIMEOUT: Duration = Duration::from_secs(2 * 24 * 3600);
/// Sets long timeouts, because a session on one server idles while the other server scans a table.
const COPY_SETUP: &str = "SET SESSION wait_timeout = 604800, net_write_timeout = 3600, lock_wait_timeout = 30, sql_quote_show_create = 1 \
    /*!80030 , show_gipk_in_create_table_and_information_schema = 1 */ /*M!100300 , idle_readonly_transaction_timeout = 0 */";
/// Reads raw bytes, and disables join buffers so that the chunks of a large row arrive consecutively.
const ROWS_SETUP: &str = "SET SESSION character_set_results = binary \
    /*!80000 , optimizer_switch = 'block_nested_loop=off' */ /*M!100000 , join_cache_level = 0 */";

/// An empty index hint that makes a query fail on a view, before any of the view's functions run. It follows each table name in
/// `FROM`, because a user can replace a table with a view at any time.
pub(crate) const REJECT_VIEW_HINT: &str = "USE INDEX FOR GROUP BY ()";

/// The server that is copied.
pub(crate) struct Source {
    pub(crate) catalog_session: Session,
    /// Reads the rows, in one consistent snapshot.
    pub(crate) snapshot_session: Session,
}

/// A new deadline for one statement or row.
pub(crate) fn statement_call() -> Call {
    Call::new("copy", STEP_TIMEOUT)
}

fn table_scan_call() -> Call {
    Call::new("copy", SCAN_TIMEOUT)
}

pub(crate) fn qualified_name(database: &str, name: &str) -> String {
    format!("{}.{}", identifier(database), identifier(name))
}

/// The first column of each row.
pub(crate) async fn query_first_column(session: &mut Session, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(&statement_call(), sql).await?.iter().map(|row| row.first().to_owned()).collect())
}

/// Lists a database's sequences and tables. Sequences come first, because tables may use them.
pub(crate) async fn tables(session: &mut Session, database: &str) -> Result<Vec<String>, EngineError> {
    let sql = format!(
        "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = {} AND TABLE_TYPE NOT LIKE '%VIEW' \
         AND TABLE_TYPE <> 'TEMPORARY' ORDER BY TABLE_TYPE <> 'SEQUENCE', 1",
        literal(database)
    );
    query_first_column(session, &sql).await
}

impl Source {
    pub(crate) async fn connect(target: &Target) -> Result<Self, EngineError> {
        let target = target.clone().with_setup(COPY_SETUP);
        Ok(Self {
            catalog_session: target.connect(&statement_call()).await?,
            snapshot_session: target.with_setup(ROWS_SETUP).connect(&statement_call()).await?,
        })
    }

    /// Takes the snapshot that every table is read in.
    pub(crate) async fn begin_snapshot(&mut self, call: &Call) -> Result<(), EngineError> {
        Ok(self.snapshot_session.run(call, "START TRANSACTION WITH CONSISTENT SNAPSHOT; SAVEPOINT unlocked").await?)
    }

    /// What follows the name in the `CREATE DATABASE` statement.
    pub(crate) async fn database_options(&mut self, database: &str) -> Result<String, EngineError> {
        let row =
            self.catalog_session.raw_row(&statement_call(), &format!("SHOW CREATE DATABASE {}", identifier(database))).await?;
        Ok(tokens::split(&row.text(1)).into_iter().skip_while(|token| !token.starts_with('`')).skip(1).collect())
    }

    /// Creates a table in the destination database (`sink`), fills it, and checks it against the source. Returns the number of
    /// rows.
    pub(crate) async fn copy_table(&mut self, table: &Table, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        create_table(table, sink).await?;
        self.copy_rows(table, sink).await
    }

    /// Fills an empty table, and checks its checksum against the source's. Returns the number of rows.
    pub(crate) async fn copy_rows(&mut self, table: &Table, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        let copied = match table.storage {
            Storage::External | Storage::Memory => Ok(0),
            // A sequence is not compared, because no snapshot covers it and it may have advanced.
            Storage::Sequence => rows::copy(&mut self.snapshot_session, table, 1, sink).await.map(|()| 0),
            Storage::Rows => self.copy_and_compare(table, sink).await,
        };
        let count = copied.map_err(|error| error.with_object(table))?;
        // Releases the metadata lock. A schema change that waited for it would stall the source's clients.
        self.snapshot_session.run(&statement_call(), "ROLLBACK TO SAVEPOINT unlocked").await?;
        Ok(count)
    }

    async fn copy_and_compare(&mut self, table: &Table, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        let expected = digest(&mut self.snapshot_session, &table.database, table).await?;
        rows::copy(&mut self.snapshot_session, table, expected.0, sink).await?;
        let found = digest(&mut sink.session, &sink.database, table).await?;
        if found != expected {
            let detail = format!("the stored values of the copy ({} rows) differ from the source ({} rows)", found.0, expected.0);
            return Err(statement_call().error(Fault::Server, detail));
        }
        Ok(expected.0)
    }
}

/// Creates a table in the sink's database, and checks its definition against the source's.
pub(crate) async fn create_table(table: &Table, sink: &mut Sink<'_>) -> Result<(), EngineError> {
    sink.run(&table.create.to_string()).await.map_err(|error| error.with_object(table))?;
    let created = Table::read(&mut sink.session, &sink.database, &table.name).await?;
    if let Some(difference) = table.first_difference(&created) {
        return Err(statement_call().error(Fault::Server, format!("the copy of {table} has another definition: {difference}")));
    }
    Ok(())
}

async fn digest(session: &mut Session, database: &str, table: &Table) -> Result<(u64, String), EngineError> {
    let sql = format!(
        "SELECT {} FROM {} {REJECT_VIEW_HINT}",
        table.columns.digest_sql(),
        table.columns.table_reference(database, &table.name)
    );
    let row = session.row(&table_scan_call(), &sql).await?.unwrap_or_default();
    Ok((row.number("found").unwrap_or_default(), row.text("digest").to_owned()))
}
