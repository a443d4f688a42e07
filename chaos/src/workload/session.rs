//! One connection to one server, and what its errors mean for a write.

use std::net::SocketAddr;
use std::time::Duration;

use regent_core::EngineKind;
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlDatabaseError, MySqlSslMode};
use sqlx::postgres::{PgConnectOptions, PgConnection, PgSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions as _, Row as _, raw_sql};
use tokio::time::timeout;

use super::notices::CancelledWaits;
use super::targets::{IdentifyBy, Targets};
use crate::record::{Outcome, Server};

/// The table that the writers fill.
pub const TABLE: &str = "regent_ack";

/// An SQL expression for PostgreSQL's timeline. It is 0 during recovery, when the server accepts no writes.
const TIMELINE_SQL: &str = "CASE WHEN pg_is_in_recovery() THEN 0 ELSE \
                        ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint END";

/// One connection. Dropped, never reused, after any error or missed deadline.
pub enum Session {
    /// MySQL or MariaDB.
    Mysql(Box<MySqlConnection>),
    Postgres(Box<PgConnection>),
}

/// A connection attempt or a query failed.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// An error from the driver or the server.
    #[error(transparent)]
    Sql(#[from] sqlx::Error),
    #[error("no answer within {0:?}")]
    TimedOut(Duration),
    /// The server does not belong to the cluster.
    #[error("the server at {0} names itself {1}, which is no member")]
    UnknownServer(SocketAddr, u64),
}

impl Session {
    /// Connects to a router or a server.
    ///
    /// # Errors
    /// If it does not answer within `deadline`.
    pub async fn open(targets: &Targets, address: SocketAddr, deadline: Duration) -> Result<Self, SessionError> {
        let (host, port) = (address.ip().to_string(), address.port());
        let connect = async {
            match targets.engine {
                EngineKind::Postgres => {
                    let options = PgConnectOptions::new_without_pgpass()
                        .host(&host)
                        .port(port)
                        .username(&targets.user)
                        .password(&targets.password)
                        .database(&targets.database)
                        .ssl_mode(PgSslMode::Disable)
                        .application_name("regent-chaos");
                    Ok(Self::Postgres(Box::new(regent_login::connect(&options.disable_statement_logging()).await?)))
                }
                engine => {
                    // MySQL's default authentication needs TLS for a password that the server has not cached. MariaDB's does not.
                    let tls = if engine == EngineKind::Mysql { MySqlSslMode::Preferred } else { MySqlSslMode::Disabled };
                    let options = MySqlConnectOptions::new()
                        .host(&host)
                        .port(port)
                        .username(&targets.user)
                        .password(&targets.password)
                        .database(&targets.database)
                        .ssl_mode(tls)
                        // Disable the driver's session setup, because each option would cost one more statement before the first
                        // write.
                        .pipes_as_concat(false)
                        .no_engine_substitution(false)
                        .timezone(None)
                        .set_names(false);
                    Ok(Self::Mysql(Box::new(options.disable_statement_logging().connect().await?)))
                }
            }
        };
        timeout(deadline, connect).await.map_err(|_| SessionError::TimedOut(deadline))?
    }

    /// Identifies the server. The result holds for the whole connection, because a router never moves a connection to another
    /// server.
    ///
    /// # Errors
    /// If the server does not reply or is not a member.
    pub async fn identify(&mut self, targets: &Targets, address: SocketAddr, deadline: Duration) -> Result<Server, SessionError> {
        match self {
            Self::Mysql(_) => {
                let server_id = self.query_number("SELECT CAST(@@global.server_id AS SIGNED)", deadline).await?;
                // On Kubernetes (`IdentifyBy::Address`), accept unknown server IDs. The member list is not fixed there, and each
                // new member has a new ID.
                let fixed = targets.identify_by == IdentifyBy::Port;
                if fixed && !targets.members.iter().any(|target| target.member == server_id) {
                    return Err(SessionError::UnknownServer(address, server_id));
                }
                Ok(Server { member: server_id, timeline: 0 })
            }
            Self::Postgres(_) if targets.identify_by == IdentifyBy::Address => {
                let sql = format!("SELECT ((inet_server_addr() - '0.0.0.0'::inet) & 16777215) << 32 | {TIMELINE_SQL}");
                let packed = self.query_number(&sql, deadline).await?;
                Ok(Server { member: packed >> 32, timeline: packed & 0xffff_ffff })
            }
            Self::Postgres(_) => {
                // Fetch the port in the high 32 bits of one number, and the timeline in the low 32 bits. A server in recovery
                // accepts no writes, and reports timeline 0.
                let packed = self
                    .query_number(&format!("SELECT current_setting('port')::bigint << 32 | {TIMELINE_SQL}"), deadline)
                    .await?;
                let port = u16::try_from(packed >> 32).unwrap_or(0);
                let member = targets.member_by_port(port).ok_or(SessionError::UnknownServer(address, u64::from(port)))?;
                Ok(Server { member, timeline: packed & 0xffff_ffff })
            }
        }
    }

    /// Inserts one row and classifies the outcome. After `Err`, the session must be dropped.
    pub async fn insert(&mut self, id: u64, writer: u32) -> Result<Outcome, (Outcome, SessionError)> {
        let server = match self {
            Self::Mysql(_) => "@@global.server_id",
            Self::Postgres(_) => "current_setting('port')::bigint",
        };
        let sql = format!("INSERT INTO {TABLE} (id, writer, server) VALUES ({id}, {writer}, {server})");
        let (result, cancelled) = CancelledWaits::watch(self.execute(sql)).await;
        match result {
            Ok(()) if cancelled => Ok(Outcome::Unknown),
            Ok(()) => Ok(Outcome::Acked),
            Err(error) => Err((if is_definitely_uncommitted(&error) { Outcome::Failed } else { Outcome::Unknown }, error.into())),
        }
    }

    /// Runs one statement without a result.
    pub async fn execute(&mut self, sql: String) -> Result<(), sqlx::Error> {
        match self {
            Self::Mysql(session) => raw_sql(AssertSqlSafe(sql)).execute(session.as_mut()).await.map(drop),
            Self::Postgres(session) => raw_sql(AssertSqlSafe(sql)).execute(session.as_mut()).await.map(drop),
        }
    }

    /// Runs a query that returns one number.
    ///
    /// # Errors
    /// If there is no reply within `deadline`, or the result is not a non-negative number.
    pub async fn query_number(&mut self, sql: &str, deadline: Duration) -> Result<u64, SessionError> {
        let numbers = self.query_numbers(sql, deadline).await?;
        numbers.first().copied().ok_or(SessionError::Sql(sqlx::Error::RowNotFound))
    }

    /// The first column of a query, as numbers.
    pub async fn query_numbers(&mut self, sql: &str, deadline: Duration) -> Result<Vec<u64>, SessionError> {
        let sql = sql.to_owned();
        let query = async {
            let mut numbers: Vec<i64> = Vec::new();
            match self {
                Self::Mysql(session) => {
                    for row in raw_sql(AssertSqlSafe(sql)).fetch_all(session.as_mut()).await? {
                        numbers.push(row.try_get_unchecked(0)?);
                    }
                }
                Self::Postgres(session) => {
                    for row in raw_sql(AssertSqlSafe(sql)).fetch_all(session.as_mut()).await? {
                        numbers.push(row.try_get(0)?);
                    }
                }
            }
            let unsigned = |number: i64| u64::try_from(number).map_err(|error| sqlx::Error::Decode(error.into()));
            numbers.into_iter().map(unsigned).collect::<Result<Vec<u64>, sqlx::Error>>()
        };
        Ok(timeout(deadline, query).await.map_err(|_| SessionError::TimedOut(deadline))??)
    }
}

/// The version of the first reachable server.
pub async fn server_version(targets: &Targets) -> Option<String> {
    let (sql, name) = match targets.engine {
        EngineKind::Postgres => ("SELECT current_setting('server_version')", "PostgreSQL"),
        EngineKind::Mysql => ("SELECT @@version", "MySQL"),
        EngineKind::Mariadb => ("SELECT @@version", "MariaDB"),
    };
    for target in &targets.members {
        let Ok(session) = Session::open(targets, target.database, Duration::from_secs(1)).await else { continue };
        let version: Result<String, sqlx::Error> = match session {
            Session::Mysql(mut session) => {
                raw_sql(sql).fetch_one(session.as_mut()).await.and_then(|row| row.try_get_unchecked(0))
            }
            Session::Postgres(mut session) => raw_sql(sql).fetch_one(session.as_mut()).await.and_then(|row| row.try_get(0)),
        };
        if let Ok(version) = version {
            return Some(format!("{name} {version}"));
        }
    }
    None
}

/// Whether the error is one that is known to precede any commit. After any other error the write may have been committed.
fn is_definitely_uncommitted(error: &sqlx::Error) -> bool {
    let Some(error) = error.as_database_error() else { return false };
    if let Some(mysql) = error.try_downcast_ref::<MySqlDatabaseError>() {
        // read_only, super_read_only, read-only transaction; no such table; lock wait, deadlock.
        return matches!(mysql.number(), 1290 | 1836 | 1792 | 1146 | 1205 | 1213);
    }
    // read-only transaction, not accepting connections, no such table, deadlock, lock not available.
    matches!(error.code().as_deref(), Some("25006" | "57P03" | "42P01" | "40P01" | "55P03"))
}
