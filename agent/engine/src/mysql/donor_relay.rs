//! A TCP relay to a donor with an IPv6 address. The clone plugin accepts only host names and IPv4 addresses.
//!
//! ```text
//!   recipient ──► 127.0.0.1:<port> ── agent ──► [donor]:port      TLS passes through, so the password stays encrypted
//! ```

use std::io;
use std::net::Ipv6Addr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

/// Ample: the recipient opens one connection per thread, and has at most 16 threads (`clone_max_concurrency`).
const MAX_CONNECTIONS: usize = 128;

/// The relay stops when this is dropped.
pub(super) struct DonorRelay {
    port: u16,
    task: AbortHandle,
}

impl DonorRelay {
    /// `None` if the recipient can reach `host` directly.
    pub(super) async fn start_if_needed(host: &str, port: u16) -> io::Result<Option<Self>> {
        let Ok(donor) = host.parse::<Ipv6Addr>() else { return Ok(None) };
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let local_port = listener.local_addr()?.port();
        let relay = async move {
            let mut open = JoinSet::new();
            loop {
                tokio::select! {
                    Some(_) = open.join_next() => {}
                    accepted = listener.accept(), if open.len() < MAX_CONNECTIONS => {
                        let Ok((mut recipient, _)) = accepted else { return };
                        open.spawn(async move {
                            let mut donor = TcpStream::connect((donor, port)).await?;
                            copy_bidirectional(&mut recipient, &mut donor).await
                        });
                    }
                }
            }
        };
        Ok(Some(Self { port: local_port, task: tokio::spawn(relay).abort_handle() }))
    }

    /// The port that the relay listens on, at 127.0.0.1.
    pub(super) fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for DonorRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn ipv6_donor_is_reached_through_an_ipv4_relay() {
        assert!(DonorRelay::start_if_needed("m2.example", 1).await.expect("no relay").is_none());
        assert!(DonorRelay::start_if_needed("10.0.0.2", 1).await.expect("no relay").is_none());
        let donor = TcpListener::bind("[::1]:0").await.expect("listen");
        let port = donor.local_addr().expect("an address").port();
        let relay = DonorRelay::start_if_needed("::1", port).await.expect("start the relay").expect("IPv6 needs a relay");
        let mut recipient = TcpStream::connect(("127.0.0.1", relay.port())).await.expect("connect");
        recipient.write_all(b"data?").await.expect("write");
        let mut received = [0; 5];
        donor.accept().await.expect("accept").0.read_exact(&mut received).await.expect("read");
        assert_eq!(&received, b"data?");
    }
}
