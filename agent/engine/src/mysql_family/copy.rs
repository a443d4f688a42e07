//! The logical copy of MySQL and MariaDB, for partial restores and online migrations alike.
//!
//! `mysqldump` prints values, and printing loses some: `FLOAT` digits, JSON decimals, bytes without a Unicode mapping. Its snapshot
//! cannot be shared either. This copy reads stored values, and compares each table with its source in the snapshot that it read.

mod create_table;
mod program;
mod rows;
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
/// One session idles while the other side scans a table.
const COPY_SETUP: &str = "SET SESSION wait_timeout = 604800, net_write_timeout = 3600, lock_wait_timeout = 30, sql_quote_show_create = 1 \
    /*!80030 , show_gipk_in_create_table_and_information_schema = 1 */ /*M!100300 , idle_readonly_transaction_timeout = 0 */";
/// Without join buffers the chunks of one row arrive together.
const ROWS_SETUP: &str = "SET SESSION character_set_results = binary \
    /*!80000 , optimizer_switch = 'block_nested_loop=off' */ /*M!100000 , join_cache_level = 0 */";

/// Follows a table's name in `FROM`. A user can put a view under that name at any time, and the server refuses an index hint on a
/// view before it calls the view's functions.
pub(crate) const NO_VIEW: &str = "USE INDEX FOR GROUP BY ()";

/// The server that is copied.
pub(crate) struct Source {
    pub(crate) catalog: Session,
    /// Holds the snapshot.
    pub(crate) rows: Session,
}

/// A new deadline for one statement or row.
pub(crate) fn step() -> Call {
    Call::new("copy", STEP_TIMEOUT)
}

fn scan() -> Call {
    Call::new("copy", SCAN_TIMEOUT)
}

pub(crate) fn qualified(database: &str, name: &str) -> String {
    format!("{}.{}", identifier(database), identifier(name))
}

/// The first column of each row.
pub(crate) async fn names(session: &mut Session, sql: &str) -> Result<Vec<String>, EngineError> {
    Ok(session.rows(&step(), sql).await?.iter().map(|row| row.first().to_owned()).collect())
}

/// The sequences of a database, then its tables, which may use them.
pub(crate) async fn tables(session: &mut Session, database: &str) -> Result<Vec<String>, EngineError> {
    let sql = format!(
        "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = {} AND TABLE_TYPE NOT LIKE '%VIEW' \
         AND TABLE_TYPE <> 'TEMPORARY' ORDER BY TABLE_TYPE <> 'SEQUENCE', 1",
        literal(database)
    );
    names(session, &sql).await
}

impl Source {
    pub(crate) async fn connect(target: &Target) -> Result<Self, EngineError> {
        let target = target.clone().with_setup(COPY_SETUP);
        Ok(Self { catalog: target.connect(&step()).await?, rows: target.with_setup(ROWS_SETUP).connect(&step()).await? })
    }

    /// Takes the snapshot that every table is read in.
    pub(crate) async fn begin(&mut self, call: &Call) -> Result<(), EngineError> {
        Ok(self.rows.run(call, "START TRANSACTION WITH CONSISTENT SNAPSHOT; SAVEPOINT unlocked").await?)
    }

    /// What follows the name in the `CREATE DATABASE` statement.
    pub(crate) async fn database_options(&mut self, database: &str) -> Result<String, EngineError> {
        let row = self.catalog.raw_row(&step(), &format!("SHOW CREATE DATABASE {}", identifier(database))).await?;
        Ok(tokens::split(&row.text(1)).into_iter().skip_while(|token| !token.starts_with('`')).skip(1).collect())
    }

    /// Creates a table in the sink's database, fills it, and compares it. Returns the number of rows.
    pub(crate) async fn copy_table(&mut self, table: &Table, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        create_table(table, sink).await?;
        self.copy_rows(table, sink).await
    }

    /// Fills an empty table, and compares it. Returns the number of rows.
    pub(crate) async fn copy_rows(&mut self, table: &Table, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        let copied = match table.storage {
            Storage::External | Storage::Memory => Ok(0),
            // A snapshot does not cover a sequence, so it may advance before a comparison.
            Storage::Sequence => rows::copy(&mut self.rows, table, 1, sink).await.map(|()| 0),
            Storage::Rows => self.copy_and_compare(table, sink).await,
        };
        let count = copied.map_err(|error| error.about(table))?;
        // Releases the metadata lock, behind which a schema change would stall the source's clients.
        self.rows.run(&step(), "ROLLBACK TO SAVEPOINT unlocked").await?;
        Ok(count)
    }

    async fn copy_and_compare(&mut self, table: &Table, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
        let expected = digest(&mut self.rows, &table.database, table).await?;
        rows::copy(&mut self.rows, table, expected.0, sink).await?;
        let found = digest(&mut sink.session, &sink.database, table).await?;
        if found != expected {
            let detail = format!("the stored values of the copy ({} rows) differ from the source ({} rows)", found.0, expected.0);
            return Err(step().error(Fault::Server, detail));
        }
        Ok(expected.0)
    }
}

/// Creates a table in the sink's database, and compares its definition.
pub(crate) async fn create_table(table: &Table, sink: &mut Sink<'_>) -> Result<(), EngineError> {
    sink.run(&table.create.to_string()).await.map_err(|error| error.about(table))?;
    let created = Table::read(&mut sink.session, &sink.database, &table.name).await?;
    if let Some(difference) = table.difference(&created) {
        return Err(step().error(Fault::Server, format!("the copy of {table} has another definition: {difference}")));
    }
    Ok(())
}

async fn digest(session: &mut Session, database: &str, table: &Table) -> Result<(u64, String), EngineError> {
    let sql = format!("SELECT {} FROM {} {NO_VIEW}", table.columns.digest(), table.columns.source(database, &table.name));
    let row = session.row(&scan(), &sql).await?.unwrap_or_default();
    Ok((row.number("found").unwrap_or_default(), row.text("digest").to_owned()))
}
