//! The grammar of a server's reply. A packet has no type of its own: its meaning depends on the packets before it.

use mysql_common::constants::{MAX_PAYLOAD_LEN, StatusFlags};
use mysql_common::io::ParseBuf;
use mysql_common::packets::StmtPacket;

use super::wire::{EOF, ERR, FAST_AUTH_OK, OK, command};

/// [`Reply::step`] needs at most this much of a packet.
pub(super) const PEEK_LEN: usize = 32;
const LOCAL_INFILE: u8 = 0xfb;
const CLASSIC_EOF_LENGTH: usize = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expect {
    #[default]
    Nothing,
    Result,
    Columns(u64),
    EndOfColumns,
    Rows,
    Prepared,
    /// This many packets, whose contents do not matter.
    Any(u32),
    Authentication,
}

#[derive(Default)]
pub(super) struct Reply {
    expect: Expect,
    deprecate_eof: bool,
    pub(super) may_open_cursor: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Status {
    pub(super) flags: StatusFlags,
    pub(super) warnings: u16,
}

pub(super) enum Packet {
    /// Ends one result.
    Status(Status),
    Error(u16),
    Column,
    Row,
    Prepared(StmtPacket),
    /// The client sends a file next.
    FileRequest,
    /// The client sends one packet next.
    Challenge,
    Other,
}

impl Status {
    /// Parses the status from the first bytes of an OK or EOF packet.
    pub(super) fn parse(head: &[u8]) -> Option<Self> {
        let mut input = ParseBuf(head.get(1..)?);
        let (flags, warnings);
        if head.len() == CLASSIC_EOF_LENGTH {
            (warnings, flags) = (input.checked_eat_u16_le()?, input.checked_eat_u16_le()?);
        } else {
            let (_affected_rows, _insert_id) = (input.checked_eat_lenenc_int()?, input.checked_eat_lenenc_int()?);
            (flags, warnings) = (input.checked_eat_u16_le()?, input.checked_eat_u16_le()?);
        }
        Some(Self { flags: StatusFlags::from_bits_retain(flags), warnings })
    }
}

impl Reply {
    /// The reply to a request that starts with `head`.
    pub(super) fn for_request(head: &[u8], deprecate_eof: bool) -> Self {
        let expect = match head.first().copied() {
            Some(command::COM_STMT_CLOSE | command::COM_STMT_SEND_LONG_DATA) => Expect::Nothing,
            Some(command::COM_STMT_PREPARE) => Expect::Prepared,
            Some(command::COM_STMT_FETCH | command::COM_FIELD_LIST) => Expect::Rows,
            Some(command::COM_STATISTICS) => Expect::Any(1),
            Some(command::COM_CHANGE_USER) => Expect::Authentication,
            _ => Expect::Result,
        };
        let may_open_cursor =
            matches!(head, [command::COM_STMT_EXECUTE, _, _, _, _, cursor_type, ..] if cursor_type & 0b111 != 0);
        Self { expect, deprecate_eof, may_open_cursor }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.expect == Expect::Nothing
    }

    /// Classifies the next packet, of `length` bytes. Returns `None` if it is invalid in the current state.
    pub(super) fn step(&mut self, head: &[u8], length: usize) -> Option<Packet> {
        let packet;
        (self.expect, packet) = match (self.expect, head) {
            (_, [ERR, low, high, ..]) => (Expect::Nothing, Packet::Error(u16::from_le_bytes([*low, *high]))),
            (Expect::Nothing, _) => return None,
            (Expect::Result, [OK | EOF, ..]) | (Expect::Authentication, [OK, ..]) => end_of_result(Status::parse(head)?),
            (Expect::Result, [LOCAL_INFILE, ..]) => (Expect::Result, Packet::FileRequest),
            (Expect::Result, _) => (Expect::Columns(ParseBuf(head).checked_eat_lenenc_int()?), Packet::Other),
            (Expect::Columns(1), _) => (if self.deprecate_eof { Expect::Rows } else { Expect::EndOfColumns }, Packet::Column),
            (Expect::Columns(left), _) => (Expect::Columns(left.checked_sub(1)?), Packet::Column),
            (Expect::EndOfColumns, _) => match Status::parse(head)? {
                status if self.may_open_cursor && status.flags.contains(StatusFlags::SERVER_STATUS_CURSOR_EXISTS) => {
                    end_of_result(status)
                }
                _ => (Expect::Rows, Packet::Other),
            },
            // Check the length, because a row also starts with the EOF byte if its first value has 16 MiB or more.
            (Expect::Rows, [EOF, ..]) if length < MAX_PAYLOAD_LEN => end_of_result(Status::parse(head)?),
            (Expect::Rows, _) => (Expect::Rows, Packet::Row),
            (Expect::Prepared, _) => {
                let statement: StmtPacket = ParseBuf(head).parse(()).ok()?;
                let packets = |count: u16| u32::from(count) + u32::from(count > 0 && !self.deprecate_eof);
                (expect_any(packets(statement.num_params()) + packets(statement.num_columns())), Packet::Prepared(statement))
            }
            (Expect::Any(left), _) => (expect_any(left - 1), Packet::Other),
            (Expect::Authentication, FAST_AUTH_OK) => (Expect::Authentication, Packet::Other),
            (Expect::Authentication, _) => (Expect::Authentication, Packet::Challenge),
        };
        Some(packet)
    }
}

fn expect_any(count: u32) -> Expect {
    if count == 0 { Expect::Nothing } else { Expect::Any(count) }
}

fn end_of_result(status: Status) -> (Expect, Packet) {
    let has_more = status.flags.contains(StatusFlags::SERVER_MORE_RESULTS_EXISTS);
    (if has_more { Expect::Result } else { Expect::Nothing }, Packet::Status(status))
}
