//! Probes whether the host of an unresponsive MySQL or MariaDB primary is reachable.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use regent_core::MemberId;
use regent_core::member::Responder;
use regent_core::message::PeerRequest;
use regent_node::external::split_address;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::ops::host_for_replication;
use crate::shared::Shared;

/// The kernel repeats a lost SYN only after a second, so the probe opens several connections.
const ATTEMPTS: u32 = 4;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_millis(800);

/// Returns whether the primary's server, only its agent, or neither responds. Takes [`DEADLINE`] unless the server responds.
pub(crate) async fn probe(shared: &Shared, primary: MemberId, address: &str) -> Responder {
    let Ok((host, port)) = split_address(address) else { return Responder::Server };
    let (host, _) = host_for_replication(shared, primary, host).await;
    let server = server_answers(&host, port, shared.deadline(DEADLINE));
    let agent = shared.consensus().call(primary, PeerRequest::MemberStatus, DEADLINE);
    tokio::pin!(server, agent);
    let (server_answered, agent_answered) = tokio::select! {
        answered = &mut server => (answered, false),
        reply = &mut agent => (server.await, reply.is_ok()),
    };
    match (server_answered, agent_answered) {
        (true, _) => Responder::Server,
        (false, true) => Responder::Agent,
        (false, false) => Responder::Neither,
    }
}

async fn server_answers(host: &str, port: u16, deadline: Duration) -> bool {
    let attempts: FuturesUnordered<_> = (0..ATTEMPTS).map(|index| await_greeting(host, port, ATTEMPT_INTERVAL * index)).collect();
    timeout(deadline, attempts.into_future()).await.is_ok()
}

/// Waits for the server's greeting, because the kernel accepts connections even for a suspended server. Not logging in is safe:
/// with `skip_name_resolve`, the server blocks no host for it.
async fn await_greeting(host: &str, port: u16, delay: Duration) {
    sleep(delay).await;
    match TcpStream::connect((host, port)).await {
        Ok(mut stream) => drop(stream.read_u8().await),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn probe_counts_a_greeting_or_refused_connection_as_a_response_but_not_a_bare_accept() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let greet = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            stream.write_u8(10).await.expect("a greeting");
            stream
        };
        assert!(tokio::join!(server_answers("127.0.0.1", port, DEADLINE), greet).0);
        assert!(!server_answers("127.0.0.1", port, DEADLINE).await);
        drop(listener);
        assert!(server_answers("127.0.0.1", port, DEADLINE).await);
    }
}
