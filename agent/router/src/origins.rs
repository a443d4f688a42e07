//! PROXY protocol version 1. Servers without it see the router's address instead of the client's.
//!
//! MariaDB accepts a second header after ours, because it also comes from the router, and uses the last one. So clients must not
//! start with a header when the protocol is enabled.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock};

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// Their addresses, `host:port`. A server that does not expect to be told ends the session.
#[derive(Debug, Default)]
pub(crate) struct Origins(RwLock<BTreeSet<String>>);

// === impl Origins ===

impl Origins {
    pub(crate) fn set(&self, servers: BTreeSet<String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = servers;
    }

    /// Says whose connection follows, where the server at `address` wants to know.
    pub(crate) async fn introduce(&self, client: &TcpStream, server: &mut TcpStream, address: &str) -> io::Result<()> {
        let is_told = self.0.read().unwrap_or_else(PoisonError::into_inner).contains(address);
        if !is_told {
            return Ok(());
        }
        server.write_all(header(client.peer_addr()?, client.local_addr()?).as_bytes()).await
    }
}

/// How headers begin, of both versions. A client of MySQL, MariaDB or PostgreSQL begins otherwise.
const HEADERS: [[u8; 4]; 2] = [*b"PROX", *b"\r\n\r\n"];

/// The first bytes of a client that the server has.
#[derive(Debug, Default)]
pub(crate) struct Beginning {
    bytes: [u8; 4],
    length: usize,
}

// === impl Beginning ===

impl Beginning {
    /// Whether the client says itself from where it comes, if `more` is next.
    pub(crate) fn is_header(&self, more: &[u8]) -> bool {
        HEADERS.contains(&self.with(more))
    }

    /// Notes what the server has got; whether that was the whole beginning.
    pub(crate) fn is_over(&mut self, sent: &[u8]) -> bool {
        self.bytes = self.with(sent);
        self.length = (self.length + sent.len()).min(self.bytes.len());
        self.length == self.bytes.len()
    }

    fn with(&self, more: &[u8]) -> [u8; 4] {
        let mut bytes = self.bytes;
        bytes[self.length..].iter_mut().zip(more).for_each(|(place, byte)| *place = *byte);
        bytes
    }
}

fn header(client: SocketAddr, router: SocketAddr) -> String {
    // A port for both families has IPv4 in IPv6.
    let (from, to) = (client.ip().to_canonical(), router.ip().to_canonical());
    let family = if from.is_ipv4() { "TCP4" } else { "TCP6" };
    format!("PROXY {family} {from} {to} {} {}\r\n", client.port(), router.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_known_in_whatever_pieces_it_comes() {
        for header in [&b"PROXY TCP4 10.1.2.3"[..], &b"\r\n\r\n\0\r\nQUIT\n"[..]] {
            for first in 0..4 {
                let mut beginning = Beginning::default();
                assert!(!beginning.is_header(&header[..first]) && !beginning.is_over(&header[..first]), "{first}");
                assert!(beginning.is_header(&header[first..]), "{first}");
            }
        }
        let mut login = Beginning::default();
        assert!(!login.is_header(b"\x54\0\0\x01PROX") && login.is_over(b"\x54\0\0\x01PROX"));
    }

    #[test]
    fn addresses_are_those_that_accounts_are_bound_to() {
        let at = |text: &str| text.parse::<SocketAddr>().expect("an address");
        assert_eq!(
            header(at("[::ffff:10.1.2.3]:40000"), at("[::ffff:10.0.0.1]:3307")),
            "PROXY TCP4 10.1.2.3 10.0.0.1 40000 3307\r\n"
        );
        assert_eq!(header(at("[fd00::7]:40000"), at("[fd00::1]:3307")), "PROXY TCP6 fd00::7 fd00::1 40000 3307\r\n");
    }
}
