//! A TCP relay to a donor with an IPv6 address. The clone plugin accepts only host names and IPv4 addresses.
//!
//! ```text
//!   copier ──► 127.0.0.1:<port> ── the agent ──► [donor]:port      TLS goes through: the password is seen by nobody
//! ```

use std::io;
use std::net::Ipv6Addr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

/// The copier opens one connection a thread, and has at most 16 (`clone_max_concurrency`).
const CONNECTIONS: usize = 128;

/// Lives as long as this does.
pub(super) struct DonorRelay {
    port: u16,
    task: AbortHandle,
}

// === impl DonorRelay ===

impl DonorRelay {
    /// None where the copier reaches `host` by itself.
    pub(super) async fn where_needed(host: &str, port: u16) -> io::Result<Option<Self>> {
        let Ok(donor) = host.parse::<Ipv6Addr>() else { return Ok(None) };
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let own = listener.local_addr()?.port();
        let relay = async move {
            let mut open = JoinSet::new();
            loop {
                tokio::select! {
                    Some(_) = open.join_next() => {}
                    accepted = listener.accept(), if open.len() < CONNECTIONS => {
                        let Ok((mut copier, _)) = accepted else { return };
                        open.spawn(async move {
                            let mut donor = TcpStream::connect((donor, port)).await?;
                            copy_bidirectional(&mut copier, &mut donor).await
                        });
                    }
                }
            }
        };
        Ok(Some(Self { port: own, task: tokio::spawn(relay).abort_handle() }))
    }

    /// On 127.0.0.1.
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
    async fn a_donor_with_an_ipv6_number_is_reached_by_an_ipv4_number() {
        assert!(DonorRelay::where_needed("m2.example", 1).await.expect("no relay").is_none());
        assert!(DonorRelay::where_needed("10.0.0.2", 1).await.expect("no relay").is_none());
        let donor = TcpListener::bind("[::1]:0").await.expect("listen");
        let port = donor.local_addr().expect("an address").port();
        let relay = DonorRelay::where_needed("::1", port).await.expect("a relay").expect("needed");
        let mut copier = TcpStream::connect(("127.0.0.1", relay.port())).await.expect("connect");
        copier.write_all(b"data?").await.expect("write");
        let mut asked = [0; 5];
        donor.accept().await.expect("accept").0.read_exact(&mut asked).await.expect("read");
        assert_eq!(&asked, b"data?");
    }
}
