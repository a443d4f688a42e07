//! SQL clients for MySQL and MariaDB.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use regent_engine::Config;
use regent_testkit::{InTime as _, assert_in_time};
use sqlx::mysql::{MySqlConnectOptions, MySqlConnection, MySqlSslMode};
use sqlx::{AssertSqlSafe, ConnectOptions, Row};
use tokio::task::JoinHandle;

use super::wait::{TIMEOUT, until};

/// Clients that write until they fail.
pub(crate) struct Writers {
    count: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<Vec<u64>>>,
}

impl Writers {
    pub(crate) fn new(config: &Config, ssl: MySqlSslMode, clients: u64) -> Self {
        let count = Arc::new(AtomicU64::new(0));
        let tasks = (1..=clients).map(|writer| tokio::spawn(write(config.clone(), ssl, writer, Arc::clone(&count)))).collect();
        Self { count, tasks }
    }

    /// Waits until `wanted` writes are acknowledged.
    pub(crate) async fn wait_for_writes(&self, wanted: u64) {
        until("acknowledged writes", async || match self.count.load(Ordering::Relaxed) {
            count if count >= wanted => Ok(()),
            count => Err(format!("{count} of {wanted}")),
        })
        .await;
    }

    /// Waits until all writers have failed, and returns the acknowledged ids.
    pub(crate) async fn join(self) -> Vec<u64> {
        let mut acknowledged = Vec::new();
        for task in self.tasks {
            acknowledged.extend(tokio::time::timeout(TIMEOUT, task).await.in_time("a writer ends").expect("a writer"));
        }
        acknowledged
    }
}

async fn write(config: Config, ssl: MySqlSslMode, writer: u64, count: Arc<AtomicU64>) -> Vec<u64> {
    let mut acknowledged = Vec::new();
    let mut client = connect(&config, ssl, "app", "app", true).await.expect("connect as the application");
    for step in 0..1_000_000 {
        let id = writer * 1_000_000 + step;
        match tokio::time::timeout(TIMEOUT / 2, insert(&mut client, id)).await {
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
    let mut client = tokio::time::timeout(TIMEOUT, options.connect()).await.in_time("a connection")?;
    // Override any session defaults that the test has configured.
    run(&mut client, "SET SESSION autocommit = 1, completion_type = 0; SET SESSION TRANSACTION READ WRITE").await?;
    Ok(client)
}

pub(crate) async fn run(client: &mut MySqlConnection, sql: &str) -> Result<(), sqlx::Error> {
    run_within(TIMEOUT, client, sql).await
}

pub(crate) async fn run_within(timeout: Duration, client: &mut MySqlConnection, sql: &str) -> Result<(), sqlx::Error> {
    let result = tokio::time::timeout(timeout, sqlx::raw_sql(AssertSqlSafe(sql)).execute(client)).await;
    result.in_time(sql).map(|_| ())
}

pub(crate) async fn insert(client: &mut MySqlConnection, id: u64) -> Result<(), sqlx::Error> {
    run(client, &format!("INSERT INTO t (id) VALUES ({id})")).await
}

pub(crate) async fn query_int(client: &mut MySqlConnection, sql: &str) -> i64 {
    let row = tokio::time::timeout(TIMEOUT, sqlx::raw_sql(AssertSqlSafe(sql)).fetch_one(client)).await;
    let row = row.in_time(sql).expect("a row");
    row.try_get_unchecked::<String, _>(0).expect("a number").parse().expect("a number")
}

/// Waits until `sql` gives `wanted`.
pub(crate) async fn wait_for(client: &mut MySqlConnection, sql: &str, wanted: i64) {
    let started = Instant::now();
    loop {
        let found = query_int(client, sql).await;
        if found == wanted {
            return;
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "{sql} is {found}, not {wanted}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// All ids in table `t`.
pub(crate) async fn ids(client: &mut MySqlConnection) -> std::collections::HashSet<u64> {
    let rows = sqlx::raw_sql("SELECT id FROM t").fetch_all(client).await.expect("rows");
    rows.iter().map(|row| row.try_get_unchecked::<String, _>(0).expect("id").parse().expect("id")).collect()
}

/// Whether an insert blocks for 400 ms.
pub(crate) async fn insert_blocks(client: &mut MySqlConnection, id: u64) -> bool {
    tokio::time::timeout(Duration::from_millis(400), insert(client, id)).await.is_err()
}
