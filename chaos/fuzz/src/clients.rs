//! Fuzzes the first bytes that clients send to a router. The router reads only a short prefix, so each suffix of the input is
//! used as a separate case.

use regent_router::fuzzing::{first_message_len, has_proxy_header};

/// The longest PostgreSQL startup message, and the longest TLS record with its header.
const MAX_STARTUP_LEN: usize = 10_004;
const MAX_RECORD_LEN: usize = 16_645;

/// The router rejects a PROXY header from a client however it is fragmented, and rejects nothing else.
pub(crate) fn proxy_header(bytes: &[u8]) {
    for input in (0..bytes.len()).map(|from| &bytes[from..]) {
        let is_header = input.starts_with(b"PROX") || input.starts_with(b"\r\n\r\n");
        for (chunk_len, write_len) in
            [(1, 1), (2, 1), (2, 2), (3, 2), (3, 3), (5, 3), (input.len(), 1), (input.len(), input.len())]
        {
            assert_eq!(has_proxy_header(input, chunk_len, write_len), is_header, "{write_len} of {chunk_len} bytes at a time");
        }
    }
}

/// Checks how many bytes of a client's first message the router waits for. It must be no more than a server would read, and
/// exactly the length of a valid message, because the client sends nothing more until it gets a reply.
pub(crate) fn first_message(bytes: &[u8]) {
    for input in (0..bytes.len()).map(|from| &bytes[from..]) {
        let needed = first_message_len(padded_prefix(input));
        assert!((5..=MAX_RECORD_LEN).contains(&needed), "the router waits for {needed} bytes");
        // The expected length must depend only on the first five bytes.
        assert_eq!(first_message_len(padded_prefix(&input[..input.len().min(5)])), needed, "later bytes matter");
        if (4..=MAX_STARTUP_LEN - 4).contains(&input.len()) {
            for message in [startup_message(input), tls_record(input)] {
                assert_eq!(first_message_len(padded_prefix(&message)), message.len(), "prefix {:?}", padded_prefix(&message));
            }
        }
    }
}

/// The first bytes as the router sees them, padded with zeros.
fn padded_prefix(input: &[u8]) -> [u8; 8] {
    std::array::from_fn(|at| input.get(at).copied().unwrap_or(0))
}

fn startup_message(body: &[u8]) -> Vec<u8> {
    [&u32::try_from(4 + body.len()).expect("length fits").to_be_bytes()[..], body].concat()
}

fn tls_record(body: &[u8]) -> Vec<u8> {
    [&[0x16, 3, 1][..], &u16::try_from(body.len()).expect("length fits").to_be_bytes()[..], body].concat()
}

/// PROXY v1 and v2 headers; a MySQL login; PostgreSQL's startup, SSLRequest, CancelRequest and direct TLS; an HTTP request.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![
        b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 3307\r\n".to_vec(),
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\xc0\0\x02\x01\x9c\x40\x0c\xeb".to_vec(),
        b"\x0f\0\0\x01\x85\xa6\xff\x01\0\0\0\x01PROXY\0\0".to_vec(),
        startup_message(b"\0\x03\0\0user\0app\0database\0app\0\0"),
        startup_message(b"\x04\xd2\x16\x2f"),
        startup_message(b"\x04\xd2\x16\x2e\0\0\x10\x01key!"),
        tls_record(b"\x01\0\0\x06\x03\x03abcd"),
        b"GET / HTTP/1.1\r\nHost: db\r\n\r\n".to_vec(),
    ]
}
