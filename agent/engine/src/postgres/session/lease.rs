//! Exclusive use of a connection, either persistent or opened for one call.

use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Executor as _};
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

/// The right to use a connection, for one call.
pub(crate) struct Lease<'a> {
    call: Call,
    target: &'a Target,
    slot: Slot<'a>,
    /// Nothing was asked on this connection in this call: if it turns out to be dead, another is opened.
    stale: bool,
}

/// How a statement reaches the server.
#[derive(Clone, Copy)]
enum QueryProtocol {
    Simple,
    Prepared,
}

enum Slot<'a> {
    Kept(MutexGuard<'a, Option<PgConnection>>),
    Own(Option<PgConnection>),
}

// === impl Target ===

impl Target {
    /// Opens a connection that ends with the lease.
    pub(crate) async fn connect(&self, call: Call) -> Result<Lease<'_>, EngineError> {
        let connection = self.open(&call).await?;
        Ok(Lease { call, target: self, slot: Slot::Own(Some(connection)), stale: false })
    }
}

// === impl PersistentConnection ===

impl PersistentConnection {
    /// Connects on first use.
    pub(crate) fn new(target: Target) -> Self {
        Self { target, slot: Mutex::new(None) }
    }

    /// Where it connects to.
    pub(crate) fn target(&self) -> &Target {
        &self.target
    }

    /// The kept connection, or a new one. Waits for an earlier call.
    pub(crate) async fn lock(&self, call: Call) -> Result<Lease<'_>, EngineError> {
        let Ok(mut slot) = timeout_at(call.until, self.slot.lock()).await else {
            return Err(call.error(Fault::Timeout, "an earlier call still holds the connection"));
        };
        let stale = slot.is_some();
        if !stale {
            *slot = Some(self.target.open(&call).await?);
        }
        Ok(Lease { call, target: &self.target, slot: Slot::Kept(slot), stale })
    }
}

// === impl Lease ===

impl Lease<'_> {
    /// Runs a statement or a batch and returns all rows of all results, in order. Every statement of ours is safe to repeat:
    /// a kept connection that turns out to be dead is replaced once.
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.ask(sql, QueryProtocol::Simple).await
    }

    /// The same for one statement that a kept connection asks again and again: the server keeps its plan, which costs many times what
    /// the answer does. Its text never changes, and all its columns are of the type `text`.
    pub(crate) async fn often(&mut self, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.ask(sql, QueryProtocol::Prepared).await
    }

    async fn ask(&mut self, sql: &str, way: QueryProtocol) -> Result<Vec<Row>, EngineError> {
        let stale = std::mem::take(&mut self.stale);
        match self.attempt(sql, way).await {
            Err(error) if stale && error.fault == Fault::Unreachable => {
                let fresh = self.target.open(&self.call).await?;
                *self.slot.get() = Some(fresh);
                self.attempt(sql, way).await
            }
            result => result,
        }
    }

    async fn attempt(&mut self, sql: &str, way: QueryProtocol) -> Result<Vec<Row>, EngineError> {
        let Some(mut connection) = self.slot.get().take() else {
            return Err(self.call.error(Fault::Unreachable, "the connection was abandoned"));
        };
        let answer = match way {
            QueryProtocol::Simple => connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))),
            QueryProtocol::Prepared => connection.fetch_all(sqlx::query(AssertSqlSafe(sql))),
        };
        match timeout_at(self.call.until, answer).await {
            Err(_) => Err(self.call.error(Fault::Timeout, "no answer in time")),
            Ok(Ok(rows)) => {
                *self.slot.get() = Some(connection);
                Ok(rows.iter().map(Row::read).collect())
            }
            Ok(Err(error)) => {
                let failed = from_sqlx(&self.call, &error);
                // After an error that leaves the session alive the wire is in step; after anything else it is not.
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

    /// Exactly one row.
    pub(crate) async fn row(&mut self, sql: &str) -> Result<Row, EngineError> {
        let rows = self.rows(sql).await?;
        self.first(rows)
    }

    /// Of an answer that must have a row.
    pub(crate) fn first(&self, rows: Vec<Row>) -> Result<Row, EngineError> {
        rows.into_iter().next().ok_or_else(|| self.call.error(Fault::Server, "the server returned no row"))
    }

    /// The server's major version, as it said when the connection was opened.
    pub(crate) fn major(&mut self) -> Option<u32> {
        self.slot.get().as_ref()?.server_version_num().map(|number| number / 10_000)
    }

    /// Another call goes on by the same connection.
    pub(crate) fn go_on(&mut self, call: Call) {
        self.call = call;
    }

    /// The call that this is for.
    pub(crate) fn call(&self) -> Call {
        self.call
    }
}

impl Slot<'_> {
    fn get(&mut self) -> &mut Option<PgConnection> {
        match self {
            Self::Kept(guard) => guard,
            Self::Own(slot) => slot,
        }
    }
}
