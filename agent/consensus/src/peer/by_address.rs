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
pub use crate::compat::peer_by_address::*;
use crate::tls::Tls;

/// The maximum number of agents behind one DNS name.
const AGENTS_MAX: usize = 16;

/// The server name for TLS and the `Host` header. It is a placeholder, because the peer is identified by its certificate's URI.
const SERVER_NAME: &str = "regent";

/// The responding member, if known, and its reply.
pub type AgentReply = (Option<MemberId>, Result<PeerReply, String>);

/// Sends a request in parallel to every agent that `address` (`host:port`) resolves to, and returns all replies. It resolves the
/// name and opens new connections each time. Never waits longer than `timeout`.
///
/// # Errors
///
/// The address does not resolve.
pub async fn call_address(tls: &Tls, address: &str, request: &PeerRequest, timeout: Duration) -> Result<Vec<AgentReply>, String> {
    let lookup = tokio::time::timeout(timeout, tokio::net::lookup_host(address)).await;
    let found: Vec<SocketAddr> = match lookup {
        Ok(Ok(found)) => found.take(AGENTS_MAX).collect(),
        Ok(Err(error)) => return Err(format!("resolve {address}: {error}")),
        Err(_) => return Err(format!("resolve {address}: no answer within {} ms", timeout.as_millis())),
    };
    if found.is_empty() {
        return Err(format!("{address} resolves to nothing"));
    }
    Ok(join_all(found.into_iter().map(|addr| call_one(tls, addr, request, timeout))).await)
}

async fn call_one(tls: &Tls, addr: SocketAddr, request: &PeerRequest, timeout: Duration) -> AgentReply {
    let mut member = None;
    let exchange = exchange(tls, addr, request, timeout, &mut member);
    let reply = match tokio::time::timeout(timeout, exchange).await {
        Ok(reply) => reply,
        Err(_) => Err(format!("{addr}: no answer within {} ms", timeout.as_millis())),
    };
    (member, reply)
}

async fn exchange(
    tls: &Tls,
    addr: SocketAddr,
    request: &PeerRequest,
    timeout: Duration,
    member: &mut Option<MemberId>,
) -> Result<PeerReply, String> {
    let body = serde_json::to_vec(request).map_err(|error| format!("encode the request: {error}"))?;
    let stream = TcpStream::connect(addr).await.map_err(|error| format!("connect to {addr}: {error}"))?;
    socket::configure(&stream, timeout).map_err(|error| format!("set socket options: {error}"))?;
    let name = ServerName::try_from(SERVER_NAME).map_err(|error| error.to_string())?;
    let connector = TlsConnector::from(tls.any_member_config());
    let stream = connector.connect(name, stream).await.map_err(|error| format!("TLS with {addr}: {error}"))?;
    *member = tls.peer_name(stream.get_ref().1.peer_certificates())?.member();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
    let request = Request::builder()
        .method(Method::POST)
        .uri("/control")
        .header(hyper::header::HOST, SERVER_NAME)
        .header(TIMEOUT_HEADER, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX))
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| error.to_string())?;
    let reply = async {
        let response = sender.send_request(request).await.map_err(|error| error.to_string())?;
        let status = response.status();
        let body = Limited::new(response.into_body(), CONTROL_BODY_MAX).collect().await;
        let body = body.map_err(|error| error.to_string())?.to_bytes();
        if status != StatusCode::OK {
            return Err(format!("{addr} answered {status}: {}", String::from_utf8_lossy(&body)));
        }
        serde_json::from_slice(&body).map_err(|error| format!("decode the reply: {error}"))
    };
    tokio::select! {
        biased;
        reply = reply => reply,
        ended = connection => Err(format!("the connection to {addr} ended: {ended:?}")),
    }
}
