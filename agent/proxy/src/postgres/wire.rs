//! Message framing, and the messages that `postgres-protocol` lacks: those that a server writes, and text that is not UTF-8.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, BytesMut};
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::message::backend::{Header, Message, PARAMETER_STATUS_TAG};

use crate::error::{Cause, Error, Result, malformed};
use crate::peer::Peer;

/// The size of a message header: the tag and the length.
pub(super) const HEADER_LEN: usize = 5;
/// PostgreSQL's own size limit for a message, in bytes.
const MESSAGE_MAX: usize = 1 << 30;
/// The server truncates statement names to this many bytes.
const NAME_MAX: usize = 63;
const PARAMETERS_MAX: usize = 256;
/// The SQLSTATE with which `currval` and `lastval` fail if the session has no sequence value yet.
pub(super) const SEQUENCE_VALUE_UNDEFINED: u16 = 55000;
pub(super) const INSUFFICIENT_PRIVILEGE: u16 = 42501;

/// The tags of a client's messages.
pub(super) mod request {
    pub(crate) const BIND: u8 = b'B';
    pub(crate) const CLOSE: u8 = b'C';
    pub(crate) const COPY_DATA: u8 = b'd';
    pub(crate) const COPY_DONE: u8 = b'c';
    pub(crate) const COPY_FAIL: u8 = b'f';
    pub(crate) const DESCRIBE: u8 = b'D';
    pub(crate) const EXECUTE: u8 = b'E';
    pub(crate) const FLUSH: u8 = b'H';
    pub(crate) const FUNCTION_CALL: u8 = b'F';
    pub(crate) const PARSE: u8 = b'P';
    pub(crate) const PASSWORD: u8 = b'p';
    pub(crate) const QUERY: u8 = b'Q';
    pub(crate) const SYNC: u8 = b'S';
    pub(crate) const TERMINATE: u8 = b'X';
}

/// A whole message.
pub(super) struct Frame(pub(super) Vec<u8>);

/// The values of `ParameterStatus` messages.
#[derive(Default)]
pub(super) struct Parameters(BTreeMap<Vec<u8>, Vec<u8>>);

/// The tag and the total size of the first message.
pub(super) fn header(input: &[u8]) -> Result<Option<(u8, usize)>, Cause> {
    let Some(header) = Header::parse(input).map_err(malformed)? else { return Ok(None) };
    let length = usize::try_from(header.len()).ok().filter(|length| *length <= MESSAGE_MAX).ok_or(Cause::Protocol)?;
    Ok(Some((header.tag(), length + 1)))
}

/// Splits at the first NUL.
pub(super) fn split_string(bytes: &[u8]) -> (&[u8], &[u8]) {
    bytes.iter().position(|byte| *byte == 0).map_or((bytes, &[]), |end| (&bytes[..end], &bytes[end + 1..]))
}

pub(super) fn statement_name(bytes: &[u8]) -> (&[u8], &[u8]) {
    let (name, rest) = split_string(bytes);
    (&name[..name.len().min(NAME_MAX)], rest)
}

/// The statement that a `Bind` or `Describe` names.
pub(super) fn used_statement(tag: u8, body: &[u8]) -> Option<&[u8]> {
    match (tag, body) {
        (request::BIND, _) => Some(statement_name(split_string(body).1).0),
        (request::DESCRIBE, [b'S', name @ ..]) => Some(statement_name(name).0),
        _ => None,
    }
}

pub(super) fn error_field(body: &[u8], kind: u8) -> &[u8] {
    body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[kind])).unwrap_or_default()
}

/// The SQLSTATE of an `ErrorResponse` as a number. Returns 0 if it contains a letter or exceeds `u16`.
pub(super) fn sqlstate(body: &[u8]) -> u16 {
    String::from_utf8_lossy(error_field(body, b'C')).parse().unwrap_or_default()
}

pub(super) fn write(tag: u8, parts: &[&[u8]], output: &mut BytesMut) {
    output.put_u8(tag);
    output.put_u32(parts.iter().map(|part| part.len() as u32).sum::<u32>() + 4);
    parts.iter().for_each(|part| output.put_slice(part));
}

pub(super) fn write_parse(name: &[u8], sql: &[u8], types: &[u32], output: &mut BytesMut) {
    let oids: Vec<_> = types.iter().flat_map(|oid| oid.to_be_bytes()).collect();
    write(request::PARSE, &[name, b"\0", sql, b"\0", &(types.len() as u16).to_be_bytes(), &oids], output);
}

pub(super) fn write_fatal(sqlstate: &str, message: &str, output: &mut BytesMut) {
    write(b'E', &[b"SFATAL\0VFATAL\0C", sqlstate.as_bytes(), b"\0M", message.as_bytes(), b"\0\0"], output);
}

impl Frame {
    pub(super) async fn read(peer: &mut Peer, limit: usize) -> Result<Self> {
        peer.fill(HEADER_LEN).await?;
        let (_, size) = header(&peer.input)?.filter(|(_, size)| *size <= limit).ok_or(Cause::Protocol)?;
        peer.fill(size).await?;
        let frame = Self(peer.input[..size].to_vec());
        peer.input.advance(size);
        Ok(frame)
    }

    pub(super) fn tag(&self) -> u8 {
        self.0[0]
    }

    pub(super) fn body(&self) -> &[u8] {
        &self.0[HEADER_LEN..]
    }

    /// Decodes a server's message. An `ErrorResponse` becomes an error.
    pub(super) fn decode(&self) -> Result<Message> {
        match Message::parse(&mut self.0[..].into()).map_err(malformed)?.ok_or(Cause::Protocol)? {
            Message::ErrorResponse(error) => {
                let field = error.fields().find(|field| Ok(field.type_() == b'M')).map_err(malformed)?.ok_or(Cause::Protocol)?;
                Err(Error::Rejected {
                    code: sqlstate(self.body()),
                    message: String::from_utf8_lossy(field.value_bytes()).into_owned(),
                })
            }
            message => Ok(message),
        }
    }
}

impl Parameters {
    pub(super) fn record(&mut self, body: &[u8]) -> Result<(), Cause> {
        let (name, rest) = split_string(body);
        self.0.insert(name.to_vec(), split_string(rest).0.to_vec());
        if self.0.len() > PARAMETERS_MAX { Err(Cause::Protocol) } else { Ok(()) }
    }

    pub(super) fn get(&self, name: &str) -> &[u8] {
        self.0.get(name.as_bytes()).map_or(&[], Vec::as_slice)
    }

    pub(super) fn major_version(&self) -> Option<&[u8]> {
        self.get("server_version").split(|byte| !byte.is_ascii_digit()).next()
    }

    /// Applies the newer values, and sends the changed ones to the client.
    pub(super) fn update(&mut self, newer: Self, to_client: &mut BytesMut) {
        for (name, value) in newer.0 {
            if self.0.get(&name) != Some(&value) {
                write(PARAMETER_STATUS_TAG, &[&name, b"\0", &value, b"\0"], to_client);
                self.0.insert(name, value);
            }
        }
    }
}
