//! HTTP requests to the API of the HA product that Regent is compared with.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Method, Request};
use regent_chaos::http;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::timeout;

const MAX_REPLY_BYTES: usize = 1 << 20;

/// Sends a GET and parses the reply as JSON.
pub(super) async fn get(port: u16, path: &str, deadline: Duration) -> Result<Value> {
    let text = with_timeout(deadline, send(Method::GET, port, path, String::new())).await?;
    serde_json::from_str(&text).with_context(|| format!("read the answer to {path}: {text}"))
}

/// Sends a POST and returns the reply's body.
pub(super) async fn post(port: u16, path: &str, body: &Value, deadline: Duration) -> Result<String> {
    with_timeout(deadline, send(Method::POST, port, path, body.to_string())).await
}

async fn with_timeout(deadline: Duration, request: impl Future<Output = Result<String>>) -> Result<String> {
    timeout(deadline, request).await.map_err(|_| anyhow!("no answer within {deadline:?}"))?
}

async fn send(method: Method, port: u16, path: &str, body: String) -> Result<String> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let stream = TcpStream::connect(address).await.with_context(|| format!("connect to {address}"))?;
    let request = Request::builder().method(method).uri(path).header("host", address.to_string());
    let request = request.header("content-type", "application/json").body(Full::new(Bytes::from(body)))?;
    let reply = http::send_request(stream, request, MAX_REPLY_BYTES).await?;
    reply.ok_text().with_context(|| format!("ask for {path}"))
}
