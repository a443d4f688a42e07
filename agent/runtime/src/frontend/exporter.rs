//! Serves the metrics of the exporter in this pod, which listens on the loopback address only.
//!
//! An exporter connects to any address that a request names, and sends its password there. It has no option against that. So the
//! agent answers on its port, and passes nothing of a request on.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::HOST;
use hyper::service::service_fn;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use regent_connlimit::{Eviction, Limiter, Limits, Slot};
use regent_core::pod_env;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const LIMITS: Limits = Limits { all: 32, each: 8, yields: Eviction::Oldest };
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Does nothing unless the pod has an exporter. A failure is only logged, because the database does not depend on its metrics.
pub(crate) async fn serve(host: IpAddr) {
    let Some(port) = std::env::var(pod_env::EXPORTER_PORT).ok().and_then(|port| port.parse::<u16>().ok()) else { return };
    let listener = match TcpListener::bind((host, port)).await {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, port, "Cannot serve the exporter's metrics"),
    };
    let limiter = Limiter::new(LIMITS);
    loop {
        let Ok((client, address)) = listener.accept().await else {
            sleep(Duration::from_secs(1)).await;
            continue;
        };
        if let Some(slot) = limiter.acquire(address.ip()) {
            tokio::spawn(async move {
                tokio::select! {
                    _ = timeout(SCRAPE_TIMEOUT, answer(client, &slot, pod_env::local_exporter_port(port))) => {}
                    () = slot.evicted() => {}
                }
            });
        }
    }
}

async fn answer(client: TcpStream, slot: &Slot, exporter_port: u16) -> hyper::Result<()> {
    let service = service_fn(async |request: hyper::Request<Incoming>| {
        slot.set_active();
        let text = |status, text: &'static str| Response::builder().status(status).body(Either::Right(Full::<Bytes>::from(text)));
        if request.method() != Method::GET || request.uri().path() != "/metrics" || request.uri().query().is_some() {
            return text(StatusCode::NOT_FOUND, "Only /metrics is served, without parameters.\n");
        }
        match scrape(exporter_port).await {
            Ok(metrics) => Ok(metrics.map(Either::Left)),
            Err(_) => text(StatusCode::BAD_GATEWAY, "The exporter is not running.\n"),
        }
    });
    let mut server = hyper::server::conn::http1::Builder::new();
    server.keep_alive(false).max_buf_size(REQUEST_BYTES_MAX).serve_connection(TokioIo::new(client), service).await
}

/// The body is streamed, because an exporter's output grows with the number of tables.
async fn scrape(port: u16) -> anyhow::Result<Response<Incoming>> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(timeout(SCRAPE_TIMEOUT, connection));
    Ok(sender.send_request(hyper::Request::get("/metrics").header(HOST, "localhost").body(String::new())?).await?)
}
