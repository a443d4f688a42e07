//! Reserves the server's ports while it is down.
//!
//! Linux picks ephemeral ports from 32768 up, which includes MySQL's 33062. A server cannot listen on such a port until a minute
//! after the connection closes. Even a probe of a starting server may get that port and connect to itself. Linux skips bound
//! ports, however. A bound socket that never listens refuses connections and does not block the server.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

use tokio::net::TcpSocket;

static KEPT: Mutex<BTreeMap<u16, Port>> = Mutex::new(BTreeMap::new());

/// A port that no outgoing connection gets, from any address, until this is dropped.
pub struct Port {
    pub number: u16,
    _bound: TcpSocket,
}

// === impl Port ===

impl Port {
    /// One that is free on 127.0.0.1.
    pub fn any() -> io::Result<Self> {
        Self::bind(0)
    }

    fn bind(number: u16) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, number).into())?;
        Ok(Self { number: socket.local_addr()?.port(), _bound: socket })
    }
}

/// Keeps the ports of the member's own server until the process ends; 0 is none. One that is in use is left out: ask again when the server
/// has ended. If somebody else has it, the server says so at its start.
pub fn keep(numbers: [u16; 2]) {
    let mut kept = KEPT.lock().unwrap_or_else(PoisonError::into_inner);
    for number in numbers.into_iter().filter(|number| *number != 0) {
        if let Entry::Vacant(place) = kept.entry(number) {
            match Port::bind(number) {
                Ok(port) => _ = place.insert(port),
                Err(error) => tracing::debug!(number, %error, "Cannot reserve a port for the server"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Some twenty times through all ports of outgoing connections.
    const KNOCKS: usize = 60_000;

    #[test]
    fn a_server_gets_its_port_however_often_somebody_knocked_there() {
        // Outgoing connections get the even ones.
        let port = (33_062..34_000).step_by(2).find_map(|number| Port::bind(number).ok()).expect("a free port");
        let address = (Ipv4Addr::LOCALHOST, port.number);
        assert_eq!((0..KNOCKS).find(|_| TcpStream::connect(address).is_ok()), None, "a knock was connected to itself");
        let _server = TcpListener::bind(address).expect("the server listens");
        TcpStream::connect(address).expect("it is reached");
    }
}
