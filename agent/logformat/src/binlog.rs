//! Binlogs and relay logs: [`MAGIC`], then events that each begin with a [`Header`].

/// The first bytes of an unencrypted log.
pub const MAGIC: &[u8; 4] = b"\xfebin";
/// The size of a header: timestamp 4, type 1, server id 4, event size 4, position 4, flags 2 bytes.
pub const HEADER: usize = 19;
/// The type of the format description, which is the first event of each log.
pub const FORMAT: u8 = 15;

/// The header of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The event type.
    pub kind: u8,
    /// The ID of the server where the event originated.
    pub server: u32,
    /// The size of the event with its header. It is below [`HEADER`] only in a damaged log.
    pub length: u64,
    /// In a [`FORMAT`] event: the server has not closed this log.
    pub is_in_use: bool,
}

impl Header {
    #[must_use]
    pub fn parse(bytes: &[u8; HEADER]) -> Self {
        let server = u32::from_le_bytes([bytes[5], bytes[6], bytes[7], bytes[8]]);
        Self { kind: bytes[4], server, length: number(&bytes[9..13]), is_in_use: bytes[17] & 1 == 1 }
    }
}

/// Decodes a little-endian number of up to eight bytes.
#[must_use]
pub fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Formats a server UUID as a GTID shows it.
#[must_use]
pub fn uuid(bytes: &[u8]) -> String {
    [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex::encode(bytes.get(group).unwrap_or_default())).join("-")
}
