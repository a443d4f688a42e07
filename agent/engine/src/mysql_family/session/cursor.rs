//! A result that is read row by row, as bytes.

use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use sqlx::mysql::MySqlRow;
use sqlx::{AssertSqlSafe, Row as _};

use super::{Call, Session, SqlError};
use crate::error::{EngineError, Fault};

/// Streams the rows of a query. The session can be reused only after the cursor is read to its end.
pub(crate) struct Cursor<'a> {
    rows: BoxStream<'a, Result<MySqlRow, sqlx::Error>>,
    busy: &'a mut bool,
}

/// A row whose values need not be UTF-8.
pub(crate) struct RawRow(MySqlRow);

impl Session {
    pub(crate) fn cursor(&mut self, call: &Call, sql: String) -> Result<Cursor<'_>, EngineError> {
        let connection = self.connection.as_mut().filter(|_| !self.busy);
        let connection = connection.ok_or_else(|| call.error(Fault::Unreachable, "the connection was abandoned"))?;
        self.busy = true;
        Ok(Cursor { rows: sqlx::raw_sql(AssertSqlSafe(sql)).fetch(connection), busy: &mut self.busy })
    }

    /// The last row of a statement or batch, without character set conversion.
    pub(crate) async fn raw_row(&mut self, call: &Call, sql: &str) -> Result<RawRow, EngineError> {
        let batch = format!("SET character_set_results = binary; {sql}; SET character_set_results = utf8mb4");
        let (mut cursor, mut last) = (self.cursor(call, batch)?, None);
        while let Some(row) = cursor.next(call).await? {
            last = Some(row);
        }
        last.ok_or_else(|| call.error(Fault::Server, "the server returned no row"))
    }
}

impl Cursor<'_> {
    pub(crate) async fn next(&mut self, call: &Call) -> Result<Option<RawRow>, SqlError> {
        let next =
            tokio::time::timeout_at(call.deadline, self.rows.try_next()).await.map_err(|_| call.timed_out("no row in time"))?;
        let row = next.map_err(|error| SqlError::from_sqlx(call, &error))?;
        *self.busy = row.is_some();
        Ok(row.map(RawRow))
    }
}

impl RawRow {
    /// A value by index or column name; `None` for NULL, or if there is no such column.
    pub(crate) fn get(&self, column: impl sqlx::ColumnIndex<MySqlRow>) -> Option<&[u8]> {
        self.0.try_get_unchecked(column).unwrap_or_default()
    }

    pub(crate) fn text(&self, column: impl sqlx::ColumnIndex<MySqlRow>) -> String {
        String::from_utf8_lossy(self.get(column).unwrap_or_default()).into_owned()
    }
}
