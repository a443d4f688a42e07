//! Exclusive use of a connection, either persistent or opened for one call.

use futures_util::FutureExt as _;
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout_at;

use super::fault::from_sqlx;
use super::{Call, Row, Target};
use crate::error::{EngineError, Fault};

/// A connection that is kept between calls; one call at a time.
pub(crate) struct PersistentConnection {
    target: Target,
    slot: Mutex<Option<PgConnection>>,
}

/// Exclusive use of a connection for one call.
pub(crate) struct SessionGuard<'a> {
    call: Call,
    target: &'a Target,
    slot: Slot<'a>,
    /// The connection is reused and has run no statement in this call. If it turns out to be dead, it is reopened.
    may_be_stale: bool,
}

#[derive(Clone, Copy)]
enum QueryProtocol {
    Simple,
    Prepared,
}

enum Slot<'a> {
    Persistent(MutexGuard<'a, Option<PgConnection>>),
    Owned(Option<PgConnection>),
}

impl Target {
    /// Opens a connection that closes when the returned value is dropped.
    pub(crate) async fn connect(&self, call: Call) -> Result<SessionGuard<'_>, EngineError> {
        let connection = self.open(&call).await?;
        Ok(SessionGuard { call, target: self, slot: Slot::Owned(Some(connection)), may_be_stale: false })
    }
}

impl PersistentConnection {
    /// Connects on first use.
    pub(crate) fn new(target: Target) -> Self {
        Self { target, slot: Mutex::new(None) }
    }

    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// Returns the existing connection or opens one. Waits for an earlier call to finish.
    pub(crate) async fn lock(&self, call: Call) -> Result<SessionGuard<'_>, EngineError> {
        let Ok(mut slot) = timeout_at(call.deadline, self.slot.lock()).await else {
            return Err(call.error(Fault::Timeout, "an earlier call still holds the connection"));
        };
        let may_be_stale = slot.is_some();
        if !may_be_stale {
            *slot = Some(self.target.open(&call).await?);
        }
        Ok(SessionGuard { call, target: &self.target, slot: Slot::Persistent(slot), may_be_stale })
    }
}

impl SessionGuard<'_> {
    /// Runs a statement or batch, and returns the rows of all results in order. A dead persistent connection is reopened once,
    /// which is safe because all of Regent's statements are idempotent.
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.query(sql, QueryProtocol::Simple).await
    }

    /// Like [`Self::rows`] with a prepared statement, for a frequent query whose planning costs far more than its execution. Its
    /// text must be constant, and all its columns must have the type `text`.
    pub(crate) async fn rows_prepared(&mut self, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.query(sql, QueryProtocol::Prepared).await
    }

    async fn query(&mut self, sql: &str, protocol: QueryProtocol) -> Result<Vec<Row>, EngineError> {
        let may_be_stale = std::mem::take(&mut self.may_be_stale);
        match self.try_query(sql, protocol).await {
            Err(error) if may_be_stale && error.fault == Fault::Unreachable => {
                let fresh = self.target.open(&self.call).await?;
                *self.slot.get() = Some(fresh);
                self.try_query(sql, protocol).await
            }
            result => result,
        }
    }

    async fn try_query(&mut self, sql: &str, protocol: QueryProtocol) -> Result<Vec<Row>, EngineError> {
        let Some(mut connection) = self.slot.get().take() else {
            return Err(self.call.error(Fault::Unreachable, "the connection was abandoned"));
        };
        let reply = match protocol {
            QueryProtocol::Simple => connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))),
            QueryProtocol::Prepared => connection.fetch_all(sqlx::query(AssertSqlSafe(sql))),
        };
        match timeout_at(self.call.deadline, reply).await {
            Err(_) => Err(self.call.error(Fault::Timeout, "no answer in time")),
            Ok(Ok(rows)) => {
                *self.slot.get() = Some(connection);
                Ok(rows.iter().map(Row::read).collect())
            }
            Ok(Err(error)) => {
                let failed = from_sqlx(&self.call, &error);
                // The protocol stays in sync only after an SQL error that leaves the session alive.
                if matches!(error, sqlx::Error::Database(_)) && failed.fault != Fault::Unreachable {
                    *self.slot.get() = Some(connection);
                }
                Err(failed)
            }
        }
    }

    /// Runs a statement or a batch; rows are dropped.
    pub(crate) async fn run(&mut self, sql: &str) -> Result<(), EngineError> {
        self.rows(sql).await.map(|_| ())
    }

    /// The first row of a statement. Fails if there is none.
    pub(crate) async fn row(&mut self, sql: &str) -> Result<Row, EngineError> {
        let rows = self.rows(sql).await?;
        self.first(rows)
    }

    /// The first row of a result that must not be empty.
    pub(crate) fn first(&self, rows: Vec<Row>) -> Result<Row, EngineError> {
        rows.into_iter().next().ok_or_else(|| self.call.error(Fault::Server, "the server returned no row"))
    }

    /// The server's major version, as reported when the connection was opened.
    pub(crate) fn major(&mut self) -> Option<u32> {
        self.slot.get().as_ref()?.server_version_num().map(|number| number / 10_000)
    }

    /// Continues on the same connection with a new description and deadline.
    pub(crate) fn set_call(&mut self, call: Call) {
        self.call = call;
    }

    pub(crate) fn call(&self) -> Call {
        self.call
    }
}

impl Slot<'_> {
    fn get(&mut self) -> &mut Option<PgConnection> {
        match self {
            Self::Persistent(guard) => guard,
            Self::Owned(slot) => slot,
        }
    }
}

impl Drop for Slot<'_> {
    /// Without this farewell, the server logs an error for a TLS connection. An idle socket takes it without a wait.
    fn drop(&mut self) {
        if let Self::Owned(slot) = self {
            let _best_effort = slot.take().map(|connection| connection.close().now_or_never());
        }
    }
}
