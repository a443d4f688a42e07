//! Fuzz target for the output of servers and their tools: the log of a failed start, and `pg_controldata`.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::MemberId;
use regent_engine::postgres::InitdbArgs;
use regent_engine::traits::{Lifecycle as _, WalRecovery as _};
use regent_engine::{Config, EngineError, Fault, Host, Postgres, Secret};
use regent_supervisor::protocol::{Rpc, RpcReply};
use tokio::runtime::Runtime;

/// A host on which every command prints the same text.
struct StubHost(String);

#[async_trait]
impl Host for StubHost {
    async fn call_supervisor(&self, request: Rpc, _deadline: Duration) -> Result<RpcReply, EngineError> {
        match request {
            Rpc::Listen => Ok(RpcReply::Said { words: self.0.clone() }),
            Rpc::Run(_) => Ok(RpcReply::JobDone { code: 0, tail: self.0.clone() }),
            _ => Err(EngineError::new("ask", Fault::Tool, "there is no server")),
        }
    }

    fn report_progress(&self, _fraction: f64, _label: &str) {}
}

/// Parameters that must be at least as high on a standby as on its primary. The agent may take only these from the server log,
/// because clients can get arbitrary text into that log.
const RAISABLE_PARAMETERS: [&str; 5] =
    ["max_connections", "max_worker_processes", "max_wal_senders", "max_prepared_transactions", "max_locks_per_transaction"];

pub(crate) fn run(bytes: &[u8]) {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let runtime = RUNTIME.get_or_init(|| tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime"));
    let text = String::from_utf8_lossy(bytes).into_owned();
    let engine = Postgres::new(config()).expect("a valid configuration");
    let before: BTreeSet<String> = engine.start_request().args.into_iter().collect();
    engine.record_start_failure(&text);
    for added in engine.start_request().args.iter().filter(|arg| !before.contains(*arg)) {
        let name = added.split('=').next().unwrap_or_default();
        assert!(RAISABLE_PARAMETERS.contains(&name), "text in the server log set {added}");
    }
    let _ = InitdbArgs::read(&text);
    let host = StubHost(text);
    runtime.block_on(async {
        let _ = engine.stopped_position(&host).await;
        let _ = engine.assist_recovery(&host, Some(("a", 1))).await;
    });
}

fn config() -> Config {
    Config {
        member: MemberId(1),
        cluster: "c".to_owned(),
        data_dir: "/nowhere/data".into(),
        run_dir: "/nowhere/run".into(),
        listen: "127.0.0.1".to_owned(),
        port: 1,
        admin_port: 0,
        admin_password: Secret::new("a"),
        replication_password: Secret::new("b"),
        application: None,
        root_password: None,
        root_host: "%".to_owned(),
        database: None,
        initdb_args: Vec::new(),
        init_scripts: None,
        cache_mb: 1,
        server_settings: Vec::new(),
        client_rules: None,
        wire: std::sync::Arc::default(),
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        "Database cluster state:               shut down\nLatest checkpoint location:           0/5000028\n\
         Latest checkpoint's TimeLineID:       3\n",
        "DETAIL:  max_connections = 50 is a lower setting than on the primary server, where its value was 100.\n",
        "STATEMENT:  x fsync = 1 is a lower setting than on the primary server, where its value was 0.\n",
        "LOG:  waiting for WAL to become available at 0/5000028\nFATAL:  requested WAL segment 00 has already been removed\n",
        "--locale=C --encoding 'UTF8' --icu-locale=de",
    ])
}
