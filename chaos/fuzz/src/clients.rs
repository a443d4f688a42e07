//! What clients say first to a router. Only a few bytes count, so each place of the input is a beginning.

use regent_router::passing::{tells_its_origin, waited_for};

/// The longest first message that PostgreSQL takes, and the longest record of TLS with its header.
const LOGIN_MAX: usize = 10_004;
const RECORD_MAX: usize = 16_645;

/// A PROXY header of the client's own never passes, in whatever pieces it comes; nobody else is refused.
pub(crate) fn origin(bytes: &[u8]) {
    for said in (0..bytes.len()).map(|from| &bytes[from..]) {
        let is_header = said.starts_with(b"PROX") || said.starts_with(b"\r\n\r\n");
        for (offered, taken) in [(1, 1), (2, 1), (2, 2), (3, 2), (3, 3), (5, 3), (said.len(), 1), (said.len(), said.len())] {
            assert_eq!(tells_its_origin(said, offered, taken), is_header, "{taken} of {offered} bytes at a time");
        }
    }
}

/// Nobody is waited for longer than a server would read, and a whole message for just its length: the client says no more until it is
/// answered.
pub(crate) fn first(bytes: &[u8]) {
    for said in (0..bytes.len()).map(|from| &bytes[from..]) {
        let waited = waited_for(head(said));
        assert!((5..=RECORD_MAX).contains(&waited), "{waited} bytes are waited for");
        // The router decides once it has five.
        assert_eq!(waited_for(head(&said[..said.len().min(5)])), waited, "by the first five bytes");
        if (4..=LOGIN_MAX - 4).contains(&said.len()) {
            for message in [login(said), record(said)] {
                assert_eq!(waited_for(head(&message)), message.len(), "of {:?}", head(&message));
            }
        }
    }
}

/// As the router sees it: what has not come yet is zero.
fn head(said: &[u8]) -> [u8; 8] {
    std::array::from_fn(|at| said.get(at).copied().unwrap_or(0))
}

fn login(body: &[u8]) -> Vec<u8> {
    [&u32::try_from(4 + body.len()).expect("short").to_be_bytes()[..], body].concat()
}

fn record(body: &[u8]) -> Vec<u8> {
    [&[0x16, 3, 1][..], &u16::try_from(body.len()).expect("short").to_be_bytes()[..], body].concat()
}

/// Headers of both versions; a login to MySQL; one to PostgreSQL, a question for TLS, a cancellation, TLS at once; a browser.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![
        b"PROXY TCP4 192.0.2.7 192.0.2.1 40000 3307\r\n".to_vec(),
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x07\xc0\0\x02\x01\x9c\x40\x0c\xeb".to_vec(),
        b"\x0f\0\0\x01\x85\xa6\xff\x01\0\0\0\x01PROXY\0\0".to_vec(),
        login(b"\0\x03\0\0user\0app\0database\0app\0\0"),
        login(b"\x04\xd2\x16\x2f"),
        login(b"\x04\xd2\x16\x2e\0\0\x10\x01key!"),
        record(b"\x01\0\0\x06\x03\x03abcd"),
        b"GET / HTTP/1.1\r\nHost: db\r\n\r\n".to_vec(),
    ]
}
