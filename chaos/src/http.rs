//! A minimal HTTP/1.1 client with one request per connection.

use anyhow::{Result, anyhow};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

#[derive(Clone, Debug)]
pub struct HttpReply {
    pub status: u16,
    pub body: Bytes,
}

/// Sends one request over an open connection, without a timeout. Fails if the reply is truncated or exceeds `max_bytes`.
pub async fn send_request(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> Result<HttpReply> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let reply = sender.send_request(request).await?;
        let status = reply.status().as_u16();
        let body = Limited::new(reply.into_body(), max_bytes).collect().await.map_err(|error| anyhow!("{error}"))?;
        Ok(HttpReply { status, body: body.to_bytes() })
    };
    // Poll the connection here instead of spawning a task, so that it closes when the request ends.
    tokio::pin!(exchange);
    tokio::select! {
        reply = &mut exchange => reply,
        closed = connection => {
            closed?;
            exchange.await
        }
    }
}

impl HttpReply {
    /// Returns the body of a 2xx reply. Any other status is an error that includes the body.
    pub fn ok_text(&self) -> Result<String> {
        let text = String::from_utf8_lossy(&self.body).into_owned();
        if (200..300).contains(&self.status) { Ok(text) } else { Err(anyhow!("{}: {}", self.status, text.trim())) }
    }
}
