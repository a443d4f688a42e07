//! A minimal HTTP/1.1 client, with one request per connection.

use std::net::SocketAddr;
use std::time::Duration;

use regent_testkit::InTime as _;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

#[derive(Debug)]
pub(crate) struct HttpReply {
    /// Status code; 0 when the server closed without one.
    pub(crate) status: u16,
    /// Lower-case header lines.
    #[allow(dead_code, reason = "not every test binary looks at headers")]
    pub(crate) headers: String,
    pub(crate) body: String,
}

impl HttpReply {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("no JSON: {error}: {self:?}"))
    }
}

pub(crate) async fn get(address: SocketAddr, path: &str) -> HttpReply {
    send(address, "GET", path, &[], "").await
}

pub(crate) async fn send(address: SocketAddr, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> HttpReply {
    let stream = TcpStream::connect(address).await.expect("connect");
    send_over(stream, method, path, headers, body).await
}

pub(crate) async fn send_over<S>(mut stream: S, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> HttpReply
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut request =
        format!("{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\ncontent-length: {}\r\n", body.len());
    for (name, value) in headers {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str("\r\n");
    request.push_str(body);
    // Ignore write errors: the server may refuse the request and close before reading all of it.
    let _ = stream.write_all(request.as_bytes()).await;
    let mut bytes = Vec::new();
    let _ = timeout(Duration::from_secs(10), stream.read_to_end(&mut bytes)).await.in_time("an answer");
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
    let status = head.split_whitespace().nth(1).and_then(|code| code.parse().ok()).unwrap_or(0);
    HttpReply { status, headers: head.to_lowercase(), body: body.to_owned() }
}
