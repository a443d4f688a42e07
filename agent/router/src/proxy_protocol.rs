//! PROXY protocol version 1. Servers without it see the router's address instead of the client's.
//!
//! MariaDB would accept a client's own header after ours, since both arrive from the router, and use the last one. So a client
//! that starts with a header is refused when the protocol is enabled.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock};

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// The servers (`host:port`) that expect a PROXY header. Any other server would close the session on receiving one.
#[derive(Debug, Default)]
pub(crate) struct ProxyHeaders(RwLock<BTreeSet<String>>);

impl ProxyHeaders {
    pub(crate) fn set(&self, servers: BTreeSet<String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = servers;
    }

    /// Sends the PROXY header for `client` if the server at `address` expects one.
    pub(crate) async fn send(&self, client: &TcpStream, server: &mut TcpStream, address: &str) -> io::Result<()> {
        let expects_header = self.0.read().unwrap_or_else(PoisonError::into_inner).contains(address);
        if !expects_header {
            return Ok(());
        }
        server.write_all(header(client.peer_addr()?, client.local_addr()?).as_bytes()).await
    }
}

/// The first bytes of version 1 and version 2 headers. No MySQL, MariaDB or PostgreSQL client starts with them.
const SIGNATURES: [[u8; 4]; 2] = [*b"PROX", *b"\r\n\r\n"];

/// Detects a PROXY header in the first bytes that a client sends to the server.
#[derive(Debug, Default)]
pub(crate) struct HeaderDetector {
    bytes: [u8; 4],
    length: usize,
}

impl HeaderDetector {
    /// Whether the bytes forwarded so far, followed by `more`, start a PROXY header.
    pub(crate) fn is_header(&self, more: &[u8]) -> bool {
        SIGNATURES.contains(&self.prefix_with(more))
    }

    /// Records bytes forwarded to the server. Returns true once the whole prefix has been checked.
    pub(crate) fn advance(&mut self, sent: &[u8]) -> bool {
        self.bytes = self.prefix_with(sent);
        self.length = (self.length + sent.len()).min(self.bytes.len());
        self.length == self.bytes.len()
    }

    fn prefix_with(&self, more: &[u8]) -> [u8; 4] {
        let mut bytes = self.bytes;
        bytes[self.length..].iter_mut().zip(more).for_each(|(target, byte)| *target = *byte);
        bytes
    }
}

fn header(client: SocketAddr, router: SocketAddr) -> String {
    // A dual-stack socket reports IPv4 addresses as IPv4-mapped IPv6.
    let (from, to) = (client.ip().to_canonical(), router.ip().to_canonical());
    let family = if from.is_ipv4() { "TCP4" } else { "TCP6" };
    format!("PROXY {family} {from} {to} {} {}\r\n", client.port(), router.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_is_detected_when_split_across_writes() {
        for header in [&b"PROXY TCP4 10.1.2.3"[..], &b"\r\n\r\n\0\r\nQUIT\n"[..]] {
            for split in 0..4 {
                let mut detector = HeaderDetector::default();
                assert!(!detector.is_header(&header[..split]) && !detector.advance(&header[..split]), "{split}");
                assert!(detector.is_header(&header[split..]), "{split}");
            }
        }
        let mut login = HeaderDetector::default();
        assert!(!login.is_header(b"\x54\0\0\x01PROX") && login.advance(b"\x54\0\0\x01PROX"));
    }

    #[test]
    fn header_has_canonical_ipv4_and_ipv6_addresses() {
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        assert_eq!(
            header(address("[::ffff:10.1.2.3]:40000"), address("[::ffff:10.0.0.1]:3307")),
            "PROXY TCP4 10.1.2.3 10.0.0.1 40000 3307\r\n"
        );
        assert_eq!(header(address("[fd00::7]:40000"), address("[fd00::1]:3307")), "PROXY TCP6 fd00::7 fd00::1 40000 3307\r\n");
    }
}
