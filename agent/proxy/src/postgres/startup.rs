//! The untagged first messages of a connection: TLS negotiation and the startup packet.

use bytes::{Buf as _, BufMut as _, Bytes};
use postgres_protocol::message::frontend;

use super::wire::split_string;
use crate::error::{Cause, Error, Result};
use crate::peer::Peer;
use crate::route::Target;
use crate::shared::Shared;
use crate::tls;

/// PostgreSQL's own size limit for a startup packet, in bytes.
const PACKET_MAX: usize = 10_004;
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const GSS_REQUEST: [u8; 4] = 80_877_104_u32.to_be_bytes();
const TLS_HANDSHAKE: u8 = 0x16;

/// A client's startup packet. Every server gets it unchanged.
#[derive(Default)]
pub struct Startup {
    /// The packet without its length prefix.
    pub(super) packet: Bytes,
    pub(super) user: String,
    pub(super) database: Vec<u8>,
    pub(super) is_replication: bool,
}

impl Startup {
    /// Accepts any minor version of protocol 3.
    pub fn parse(packet: Bytes) -> Result<Self, Cause> {
        let [0, 3, _, _, pairs @ .., 0] = &packet[..] else { return Err(Cause::Protocol) };
        let (mut startup, mut pairs) = (Self::default(), pairs);
        while !pairs.is_empty() {
            let (name, rest) = split_string(pairs);
            let (value, rest) = split_string(rest);
            match name {
                b"user" => startup.user = String::from_utf8_lossy(value).into_owned(),
                b"database" => startup.database = value.to_vec(),
                b"replication" => startup.is_replication = !matches!(value, b"false" | b"off" | b"no" | b"0"),
                _ => {}
            }
            pairs = rest;
        }
        Ok(Self { packet, ..startup })
    }
}

/// Returns the client's startup packet or cancel request, and the channel binding if the client has chosen TLS.
pub(super) async fn negotiate(shared: &Shared, client: &mut Peer) -> Result<(Bytes, Option<Vec<u8>>)> {
    let mut first = [0];
    client.plain_socket().ok_or(Cause::Protocol)?.peek(&mut first).await.map_err(|_| Error::ClientGone)?;
    // A client with `sslnegotiation=direct` starts with the TLS handshake.
    if first != [TLS_HANDSHAKE] {
        let mut packet = read(client).await?;
        if packet[..] == GSS_REQUEST {
            client.output.put_u8(b'N');
            packet = read(client).await?;
        }
        if packet[..] != SSL_REQUEST {
            return Ok((packet, None));
        }
        if shared.route.borrow().server_lacks_tls {
            client.output.put_u8(b'N');
            return Ok((read(client).await?, None));
        }
        client.output.put_u8(b'S');
    }
    let identity = shared.tls_identity().await;
    identity.accept(client).await?;
    Ok((read(client).await?, identity.channel_binding.clone()))
}

async fn read(client: &mut Peer) -> Result<Bytes> {
    match client.read_unbuffered(4).await?.get_u32() as usize {
        size @ 8..=PACKET_MAX => client.read_unbuffered(size - 4).await,
        _ => Err(Cause::Protocol.into()),
    }
}

/// Queues `packet` as the first message to a server.
pub(super) async fn send(server: &mut Peer, target: &Target, packet: &[u8], use_tls: bool) -> Result<()> {
    if use_tls {
        frontend::ssl_request(&mut server.output);
        if server.read_unbuffered(1).await?[..] != *b"S" {
            return Err(Error::Login("the server refuses TLS"));
        }
        tls::connect(server, &target.trust).await?;
    }
    server.output.put_u32(packet.len() as u32 + 4);
    server.output.put_slice(packet);
    Ok(())
}
