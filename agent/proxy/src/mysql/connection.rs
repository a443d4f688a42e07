//! The proxy's own commands in a client's session.
//!
//! The client's settings apply to them. A query therefore has a `LIMIT`, which overrides `sql_select_limit`, and casts text to
//! binary, which bypasses `character_set_results`.

use mysql_common::constants::{ColumnFlags, ColumnType, MAX_PAYLOAD_LEN, StatusFlags};
use mysql_common::io::ParseBuf;

use super::reply::{Packet, Reply};
use super::wire::command::COM_QUERY;
use super::wire::{self, Packets};
use crate::error::{Cause, Result, malformed};
use crate::peer::Peer;
use crate::tracker::STATE_BYTES_MAX;

const NULL: u8 = 0xfb;

pub(super) type Row = Vec<Option<Vec<u8>>>;

pub(super) struct Connection<'a> {
    server: &'a mut Peer,
    deprecate_eof: bool,
    pub(super) is_mariadb: bool,
}

#[derive(Default)]
pub(super) struct Response {
    pub(super) columns: Vec<(ColumnType, ColumnFlags)>,
    pub(super) rows: Vec<Row>,
    pub(super) statement_id: u32,
    pub(super) in_transaction: bool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(server: &'a mut Peer, deprecate_eof: bool, is_mariadb: bool) -> Self {
        Self { server, deprecate_eof, is_mariadb }
    }

    pub(super) async fn query(&mut self, sql: &str) -> Result<Response> {
        self.command(&[&[COM_QUERY], sql.as_bytes()].concat()).await
    }

    /// The last value of a query's last row.
    pub(super) async fn query_number(&mut self, sql: &str) -> Result<Option<u64>> {
        let value = self.query(sql).await?.rows.pop().and_then(|mut row| row.pop()).flatten();
        Ok(value.and_then(|value| String::from_utf8(unpadded(&value)).ok()?.parse().ok()))
    }

    pub(super) async fn command(&mut self, request: &[u8]) -> Result<Response> {
        let (mut packets, mut reply) = (Packets::new(self.server), Reply::for_request(request, self.deprecate_eof));
        packets.write(request);
        let (mut response, mut bytes_left) = (Response::default(), STATE_BYTES_MAX);
        while !reply.is_complete() {
            let payload = packets.read_up_to(MAX_PAYLOAD_LEN).await?;
            bytes_left = bytes_left.checked_sub(wire::HEADER_LEN + payload.len()).ok_or(Cause::UnknownState)?;
            wire::check_error(&payload)?;
            match reply.step(&payload, payload.len()).ok_or(Cause::Protocol)? {
                Packet::Column => response.columns.push(parse_column(&payload)?),
                Packet::Row => response.rows.push(parse_row(&payload).ok_or(Cause::Protocol)?),
                Packet::Prepared(statement) => response.statement_id = statement.statement_id(),
                Packet::Status(status) => response.in_transaction = status.flags.contains(StatusFlags::SERVER_STATUS_IN_TRANS),
                Packet::Other => {}
                Packet::Error(_) | Packet::FileRequest | Packet::Challenge => return Err(Cause::Protocol.into()),
            }
        }
        Ok(response)
    }
}

/// Parses the type and flags of a column definition. It reads from the packet's end, because MariaDB may add fields in the
/// middle.
fn parse_column(payload: &[u8]) -> Result<(ColumnType, ColumnFlags), Cause> {
    let [.., kind, low, high, _decimals, _, _] = *payload else { return Err(Cause::Protocol) };
    Ok((kind.try_into().map_err(malformed)?, ColumnFlags::from_bits_retain(u16::from_le_bytes([low, high]))))
}

fn parse_row(payload: &[u8]) -> Option<Row> {
    let (mut input, mut row) = (ParseBuf(payload), Row::new());
    while let Some(&first) = input.0.first() {
        row.push(if first == NULL {
            input.skip(1);
            None
        } else {
            Some(input.checked_eat_lenenc_str()?.to_vec())
        });
    }
    Some(row)
}

pub(super) fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Decodes a value that the server stores as UTF-8. NULL becomes empty.
pub(super) fn text(value: &Option<Vec<u8>>) -> Result<&str, Cause> {
    str::from_utf8(value.as_deref().unwrap_or_default()).map_err(|_| Cause::UnknownState)
}

/// A number or an ASCII name without the zeros that UTF-16 and UTF-32 add. Not every result can be cast to avoid those.
pub(super) fn unpadded(value: &[u8]) -> Vec<u8> {
    value.iter().copied().filter(|byte| *byte != 0).collect()
}
