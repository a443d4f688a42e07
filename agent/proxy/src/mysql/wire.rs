//! Packet framing.

use bytes::{Buf as _, BufMut as _, BytesMut};
use mysql_common::constants::MAX_PAYLOAD_LEN;

use crate::error::{Cause, Error, Result};
use crate::peer::{LOGIN_BYTES_MAX, Peer};

/// The size of a packet header: the payload length and the sequence number.
pub(super) const HEADER_LEN: usize = 4;
// The first byte of a reply.
pub(super) const OK: u8 = 0x00;
pub(super) const EOF: u8 = 0xfe;
pub(super) const ERR: u8 = 0xff;
/// `caching_sha2_password` has found the account in its cache. An OK follows.
pub(super) const FAST_AUTH_OK: &[u8] = &[1, 3];
/// MariaDB's `ER_CONNECTION_KILLED`. MySQL does not use the number, and pools treat it as a lost connection.
const CONNECTION_KILLED: u16 = 1927;

/// The first byte of a request, as constants for patterns.
pub(super) mod command {
    use mysql_common::constants::Command;

    macro_rules! commands {
        ($($name:ident)+) => { $(pub(crate) const $name: u8 = Command::$name as u8;)+ };
    }
    commands!(COM_QUIT COM_INIT_DB COM_QUERY COM_FIELD_LIST COM_STATISTICS COM_PROCESS_KILL COM_CHANGE_USER COM_BINLOG_DUMP);
    commands!(COM_BINLOG_DUMP_GTID COM_SET_OPTION COM_RESET_CONNECTION COM_STMT_PREPARE COM_STMT_EXECUTE COM_STMT_CLOSE);
    commands!(COM_STMT_SEND_LONG_DATA COM_STMT_RESET COM_STMT_FETCH COM_STMT_BULK_EXECUTE);
    pub(crate) const COM_CLONE: u8 = 0x20;
}

/// The packets of one exchange with one peer.
pub(super) struct Packets<'a> {
    pub(super) peer: &'a mut Peer,
    sequence: u8,
}

/// The payload length of the first packet.
pub(super) fn payload_length(input: &[u8]) -> Option<usize> {
    Some(input.get(..HEADER_LEN)?.get_uint_le(3) as usize)
}

pub(super) fn write_header(sequence: u8, length: usize, output: &mut BytesMut) {
    output.put_uint_le(length as u64, 3);
    output.put_u8(sequence);
}

pub(super) fn write(sequence: u8, payload: &[u8], output: &mut BytesMut) {
    write_header(sequence, payload.len(), output);
    output.put_slice(payload);
}

pub(super) fn write_error(sequence: u8, message: &str, output: &mut BytesMut) {
    // An error in place of the greeting has no SQLSTATE.
    let sqlstate = if sequence == 0 { "" } else { "#08S01" };
    write(sequence, &[&[ERR][..], &CONNECTION_KILLED.to_le_bytes(), sqlstate.as_bytes(), message.as_bytes()].concat(), output);
}

/// Fails if the payload is an error packet.
pub(super) fn check_error(payload: &[u8]) -> Result<()> {
    let [ERR, low, high, text @ ..] = payload else { return Ok(()) };
    let text = text.strip_prefix(b"#").and_then(|text| text.get(5..)).unwrap_or(text);
    Err(Error::Rejected { code: u16::from_le_bytes([*low, *high]), message: String::from_utf8_lossy(text).into_owned() })
}

impl<'a> Packets<'a> {
    pub(super) fn new(peer: &'a mut Peer) -> Self {
        Self { peer, sequence: 0 }
    }

    pub(super) fn write(&mut self, mut payload: &[u8]) {
        loop {
            let (packet, rest) = payload.split_at(payload.len().min(MAX_PAYLOAD_LEN));
            write(self.sequence, packet, &mut self.peer.output);
            (self.sequence, payload) = (self.sequence.wrapping_add(1), rest);
            if packet.len() < MAX_PAYLOAD_LEN {
                return;
            }
        }
    }

    pub(super) fn write_error(&mut self, message: &str) {
        write_error(self.sequence, message, &mut self.peer.output);
    }

    /// Reads a packet of a login.
    pub(super) async fn read(&mut self) -> Result<Vec<u8>> {
        self.read_up_to(LOGIN_BYTES_MAX).await
    }

    pub(super) async fn read_up_to(&mut self, limit: usize) -> Result<Vec<u8>> {
        self.peer.fill(HEADER_LEN).await?;
        let size = HEADER_LEN + payload_length(&self.peer.input).filter(|length| *length <= limit).ok_or(Cause::Protocol)?;
        self.peer.fill(size).await?;
        self.sequence = self.peer.input[HEADER_LEN - 1].wrapping_add(1);
        let payload = self.peer.input[HEADER_LEN..size].to_vec();
        self.peer.input.advance(size);
        Ok(payload)
    }

    /// Reads a packet that a TLS handshake may follow.
    pub(super) async fn read_unbuffered(&mut self) -> Result<Vec<u8>> {
        if !self.peer.input.is_empty() {
            return Err(Cause::Protocol.into());
        }
        let header = self.peer.read_unbuffered(HEADER_LEN).await?;
        self.sequence = self.sequence.wrapping_add(1);
        Ok(self
            .peer
            .read_unbuffered(payload_length(&header).filter(|length| *length <= LOGIN_BYTES_MAX).ok_or(Cause::Protocol)?)
            .await?
            .into())
    }
}
