//! Clients of the servers of MySQL's family.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use regent_engine::Config;
use regent_testkit::InTime as _;
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Row};
use tokio::task::JoinHandle;

use super::wait::{LONG, until};

/// Clients that write until they fail.
pub(crate) struct Writers {
    count: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<Vec<u64>>>,
}

// === impl Writers ===

impl Writers {
    pub(crate) fn new(config: &Config, ssl: MySqlSslMode, many: u64) -> Self {
        let count = Arc::new(AtomicU64::new(0));
        let tasks = (1..=many).map(|lane| tokio::spawn(write(config.clone(), ssl, lane, Arc::clone(&count)))).collect();
        Self { count, tasks }
    }

    /// Waits until so many writes are acknowledged.
    pub(crate) async fn progress(&self, wanted: u64) {
        until("acknowledged writes", async || match self.count.load(Ordering::Relaxed) {
            count if count >= wanted => Ok(()),
            count => Err(format!("{count} of {wanted}")),
        })
        .await;
    }

    /// Waits until all have failed; the numbers that were acknowledged.
    pub(crate) async fn ended(self) -> Vec<u64> {
        let mut acknowledged = Vec::new();
        for task in self.tasks {
            acknowledged.extend(tokio::time::timeout(LONG, task).await.in_time("a writer ends").expect("a writer"));
        }
        acknowledged
    }
}

async fn write(config: Config, ssl: MySqlSslMode, lane: u64, count: Arc<AtomicU64>) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    let mut client = connect(&config, ssl, "app", "app", true).await.expect("connect as the application");
    for step in 0..1_000_000 {
        let id = lane * 1_000_000 + step;
        match tokio::time::timeout(LONG / 2, insert(&mut client, id)).await {
            Ok(Ok(())) => acknowledged.push(id),
            _ => break,
        }
        count.fetch_add(1, Ordering::Relaxed);
    }
    acknowledged
}

pub(crate) async fn connect(
    config: &Config,
    ssl: MySqlSslMode,
    user: &str,
    password: &str,
    client_port: bool,
) -> Result<MySqlConnection, sqlx::Error> {
    let port = if client_port { config.port } else { config.admin_port };
    let options = MySqlConnectOptions::new().host("127.0.0.1").port(port).username(user).password(password);
    let options = options.ssl_mode(ssl).database("app_db").disable_statement_logging();
    let mut client = tokio::time::timeout(LONG, options.connect()).await.in_time("a connection")?;
    // The server's settings may be anybody's.
    run(&mut client, "SET SESSION autocommit = 1, completion_type = 0; SET SESSION TRANSACTION READ WRITE").await?;
    Ok(client)
}

pub(crate) async fn run(client: &mut MySqlConnection, sql: &str) -> Result<(), sqlx::Error> {
    run_within(LONG, client, sql).await
}

/// [`run`] with a limit of its own.
pub(crate) async fn run_within(limit: Duration, client: &mut MySqlConnection, sql: &str) -> Result<(), sqlx::Error> {
    let answer = tokio::time::timeout(limit, sqlx::raw_sql(AssertSqlSafe(sql)).execute(client)).await;
    answer.in_time(sql).map(|_| ())
}

pub(crate) async fn insert(client: &mut MySqlConnection, id: u64) -> Result<(), sqlx::Error> {
    run(client, &format!("INSERT INTO t (id) VALUES ({id})")).await
}

pub(crate) async fn number(client: &mut MySqlConnection, sql: &str) -> i64 {
    let row = tokio::time::timeout(LONG, sqlx::raw_sql(AssertSqlSafe(sql)).fetch_one(client)).await;
    let row = row.in_time(sql).expect("a row");
    row.try_get_unchecked::<String, _>(0).expect("a number").parse().expect("a number")
}

/// Waits until `sql` gives `wanted`.
pub(crate) async fn becomes(client: &mut MySqlConnection, sql: &str, wanted: i64) {
    let begun = Instant::now();
    loop {
        let found = number(client, sql).await;
        if found == wanted {
            return;
        }
        assert!(begun.elapsed() < LONG, "{sql} is {found}, not {wanted}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// All ids of the table.
pub(crate) async fn ids(client: &mut MySqlConnection) -> std::collections::HashSet<u64> {
    let rows = sqlx::raw_sql("SELECT id FROM t").fetch_all(client).await.expect("rows");
    rows.iter().map(|row| row.try_get_unchecked::<String, _>(0).expect("id").parse().expect("id")).collect()
}

/// Whether the write does not return within a moment.
pub(crate) async fn hangs(client: &mut MySqlConnection, id: u64) -> bool {
    tokio::time::timeout(Duration::from_millis(400), insert(client, id)).await.is_err()
}
