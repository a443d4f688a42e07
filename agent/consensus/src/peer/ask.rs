//! Requests to an address whose member id is unknown.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{CONTROL_BODY_MAX, TIMEOUT_HEADER, socket};
use crate::tls::Tls;

/// A name may stand for this many agents.
const AGENTS_MAX: usize = 16;

/// Any name: the certificate's URI is what counts.
const SOMEBODY: &str = "regent";

/// One answer, with who gave it where that is known.
pub type Asked = (Option<MemberId>, Result<PeerReply, String>);

/// Sends a request to every agent that `address` (`host:port`) stands for, at once, each over a connection of its own, and
/// returns all answers. The name is resolved each time. Never waits longer than `timeout`.
///
/// # Errors
///
/// In words: the address resolves to nothing.
pub async fn ask(tls: &Tls, address: &str, request: &PeerRequest, timeout: Duration) -> Result<Vec<Asked>, String> {
    let lookup = tokio::time::timeout(timeout, tokio::net::lookup_host(address)).await;
    let found: Vec<SocketAddr> = match lookup {
        Ok(Ok(found)) => found.take(AGENTS_MAX).collect(),
        Ok(Err(error)) => return Err(format!("resolve {address}: {error}")),
        Err(_) => return Err(format!("resolve {address}: no answer within {} ms", timeout.as_millis())),
    };
    if found.is_empty() {
        return Err(format!("{address} resolves to nothing"));
    }
    Ok(join_all(found.into_iter().map(|at| ask_one(tls, at, request, timeout))).await)
}

async fn ask_one(tls: &Tls, at: SocketAddr, request: &PeerRequest, timeout: Duration) -> Asked {
    let mut who = None;
    let exchange = exchange(tls, at, request, timeout, &mut who);
    let reply = match tokio::time::timeout(timeout, exchange).await {
        Ok(reply) => reply,
        Err(_) => Err(format!("{at}: no answer within {} ms", timeout.as_millis())),
    };
    (who, reply)
}

async fn exchange(
    tls: &Tls,
    at: SocketAddr,
    request: &PeerRequest,
    timeout: Duration,
    who: &mut Option<MemberId>,
) -> Result<PeerReply, String> {
    let body = serde_json::to_vec(request).map_err(|error| format!("encode the request: {error}"))?;
    let stream = TcpStream::connect(at).await.map_err(|error| format!("connect to {at}: {error}"))?;
    socket::tune(&stream, timeout).map_err(|error| format!("set socket options: {error}"))?;
    let name = ServerName::try_from(SOMEBODY).map_err(|error| error.to_string())?;
    let connector = TlsConnector::from(tls.stranger_config());
    let stream = connector.connect(name, stream).await.map_err(|error| format!("TLS with {at}: {error}"))?;
    *who = tls.peer_name(stream.get_ref().1.peer_certificates())?.member();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let request = Request::builder()
        .method(Method::POST)
        .uri("/control")
        .header(hyper::header::HOST, SOMEBODY)
        .header(TIMEOUT_HEADER, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX))
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| error.to_string())?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
        let status = response.status();
        let body = Limited::new(response.into_body(), CONTROL_BODY_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        if status != StatusCode::OK {
            return Err(format!("{at} answered {status}: {}", String::from_utf8_lossy(&body)));
        }
        serde_json::from_slice(&body).map_err(|error| format!("decode the reply: {error}"))
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        ended = connection => Err(format!("the connection to {at} ended: {ended:?}")),
    }
}
