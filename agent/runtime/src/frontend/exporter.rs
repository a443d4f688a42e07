//! Serves the metrics of the exporter in this pod, which listens on the loopback address only.
//!
//! An exporter connects to any address that a request names, and sends its password there. It has no option against that. So the
//! agent answers on its port, and passes nothing of a request on.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::Context as _;
use regent_connlimit::{Eviction, Limiter, Limits, Slot};
use regent_core::pod_env;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const LIMITS: Limits = Limits { all: 32, each: 8, yields: Eviction::Oldest };
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_BYTES_MAX: u64 = 16 << 10;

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

async fn answer(mut client: TcpStream, slot: &Slot, exporter_port: u16) -> anyhow::Result<()> {
    let mut lines = BufReader::new((&mut client).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.context("no request")?;
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    slot.set_active();
    if request.split(' ').take(2).ne(["GET", "/metrics"]) {
        return Ok(client.write_all(b"HTTP/1.0 404 Not Found\r\n\r\nOnly /metrics is served, without parameters.\n").await?);
    }
    let Ok(mut exporter) = TcpStream::connect((Ipv4Addr::LOCALHOST, exporter_port)).await else {
        return Ok(client.write_all(b"HTTP/1.0 502 Bad Gateway\r\n\r\nThe exporter is not running.\n").await?);
    };
    exporter.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    Ok(tokio::io::copy(&mut exporter, &mut client).await.map(drop)?)
}
