//! Starts a temporary server on a copy of a running server.

use std::time::Duration;

use regent_core::EngineKind;
use regent_engine::{EngineError, PasswordReset, Status};
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Rpc, RpcReply};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const OPTION: &str = "--tc-heuristic-recover";

/// Runs `start`. The copy of a MariaDB replica may hold transactions that parallel appliers had prepared, which prevent a start
/// (MDEV-36025). Those transactions come after the copy's position, so roll them back and retry. Users' XA transactions stay.
pub(crate) async fn start_copy<F: Future<Output = Result<Status, EngineError>>>(
    server: &TemporaryServer,
    start: impl Fn() -> F,
) -> Result<Status, EngineError> {
    let started = start().await;
    if started.is_ok() || server.engine().kind() != EngineKind::Mariadb || !exit_output(server).await.contains(OPTION) {
        return started;
    }
    eprintln!("Rolling back transactions that the replica had not committed at the end of the copy.");
    let mut rollback = PasswordReset { start: server.engine().start_request(), after: Vec::new() };
    rollback.start.args.push(format!("{OPTION}=ROLLBACK"));
    let _always_exits = server.start_with_password_reset(rollback).await;
    start().await
}

/// The last output of the server that exited last. Empty if there is none.
pub(crate) async fn exit_output(server: &TemporaryServer) -> String {
    match server.host().call_supervisor(Rpc::hello(), REQUEST_TIMEOUT).await {
        Ok(RpcReply::Hello(hello)) => hello.last_exit.map(|exit| exit.tail).unwrap_or_default(),
        _ => String::new(),
    }
}
