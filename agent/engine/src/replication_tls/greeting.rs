//! The protocol messages with which a client requests TLS.

use std::io;

use regent_core::EngineKind;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// PostgreSQL's `SSLRequest`: answered by one byte, before any authentication.
pub(crate) const POSTGRES_SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xD2, 0x16, 0x2F];

/// Well above the size of a MySQL greeting or TLS request.
const MAX_PACKET_BYTES: usize = 4096;
/// The capability flag for TLS in the server's greeting.
const CLIENT_SSL: u16 = 0x0800;
/// The client capability flags in the MySQL TLS request: long passwords, protocol 4.1, TLS, authentication by plugins.
const CAPABILITIES: u32 = 0x0008_8A01;

/// Asks the server to switch to TLS. Returns whether it supports TLS, in which case the handshake comes next.
pub(super) async fn request_tls(kind: EngineKind, stream: &mut TcpStream) -> io::Result<bool> {
    if kind == EngineKind::Postgres {
        stream.write_all(&POSTGRES_SSL_REQUEST).await?;
        return match stream.read_u8().await? {
            b'S' => Ok(true),
            b'N' => Ok(false),
            _ => Err(io::Error::other("it is not a PostgreSQL server, or accepts no connections")),
        };
    }
    if !offers_tls(&read_packet(stream).await?)? {
        return Ok(false);
    }
    let mut request = [0; 36];
    request[..4].copy_from_slice(&[32, 0, 0, 1]);
    request[4..8].copy_from_slice(&CAPABILITIES.to_le_bytes());
    request[8..12].copy_from_slice(&0x0100_0000_u32.to_le_bytes());
    request[12] = 45;
    stream.write_all(&request).await?;
    Ok(true)
}

/// One packet of MySQL's protocol, with its header.
pub(super) async fn read_packet(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header).await?;
    let length = usize::from(header[0]) | (usize::from(header[1]) << 8) | (usize::from(header[2]) << 16);
    if length > MAX_PACKET_BYTES {
        return Err(io::Error::other("it is not a MySQL or MariaDB server"));
    }
    let mut packet = header.to_vec();
    packet.resize(4 + length, 0);
    stream.read_exact(&mut packet[4..]).await?;
    Ok(packet)
}

pub(super) fn offers_tls(greeting: &[u8]) -> io::Result<bool> {
    let payload = greeting.get(4..).unwrap_or_default();
    if payload.first() == Some(&0xFF) {
        let message = String::from_utf8_lossy(payload.get(3..).unwrap_or_default()).into_owned();
        return Err(io::Error::other(format!("it accepts no connections: {message}")));
    }
    // The capability flags come after the protocol version, the NUL-terminated server version, the thread ID (4 bytes), the first
    // part of the challenge (8 bytes) and a zero byte.
    let end = payload.iter().position(|byte| *byte == 0).filter(|_| payload.first() == Some(&10));
    match end.and_then(|end| payload.get(end + 14..end + 16)) {
        Some(flags) => Ok(u16::from_le_bytes([flags[0], flags[1]]) & CLIENT_SSL != 0),
        None => Err(io::Error::other("it is not a MySQL or MariaDB server")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_support_is_read_from_the_greeting() {
        let greeting = |flags: u16| {
            let mut packet = b"\x4a\0\0\0\x0a8.4.6\0\x08\0\0\0challeng\0".to_vec();
            packet.extend(flags.to_le_bytes());
            packet.extend([0; 40]);
            packet
        };
        assert!(offers_tls(&greeting(0xFFFF)).expect("a greeting"));
        assert!(!offers_tls(&greeting(0xF7FF)).expect("a greeting"));
        assert!(offers_tls(b"\x10\0\0\0\xff\x10\x04Too many connections").is_err_and(|error| error.to_string().contains("many")));
        assert!(offers_tls(b"").is_err() && offers_tls(b"\x01\0\0\0\x0a").is_err());
    }
}
