//! Reserves the server's ports while it is down.
//!
//! Linux picks ephemeral ports from 32768 up, which includes MySQL's admin port 33062. If an outgoing connection gets that port,
//! the server cannot listen on it until a minute after the connection closes. Even a probe of a starting server may get that port
//! and connect to itself. Linux never picks a bound port, so the agent binds the server's ports without listening. Such a socket
//! refuses connections and does not block the server.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Mutex, PoisonError};

pub use crate::compat::ports::*;
use tokio::net::TcpSocket;

static RESERVED: Mutex<BTreeMap<u16, Port>> = Mutex::new(BTreeMap::new());

/// A reserved port. No outgoing connection from any address gets it until this is dropped.
pub struct Port {
    pub number: u16,
    _bound: TcpSocket,
}

impl Port {
    /// Reserves a free port on 127.0.0.1.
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

/// Reserves the local server's ports until the process ends. Skips 0 and ports in use, so call it again after the server exits.
/// If another process holds a port, the server reports that at startup.
pub fn reserve(numbers: [u16; 2]) {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    for number in numbers.into_iter().filter(|number| *number != 0) {
        if let Entry::Vacant(entry) = reserved.entry(number) {
            match Port::bind(number) {
                Ok(port) => _ = entry.insert(port),
                Err(error) => tracing::debug!(number, %error, "Cannot reserve a port for the server"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Enough to cycle through all ephemeral ports about twenty times.
    const ATTEMPTS: usize = 60_000;

    #[test]
    fn server_can_bind_its_reserved_port_after_many_connection_attempts() {
        // Test an even port, because Linux gives outgoing connections even port numbers.
        let port = (33_062..34_000).step_by(2).find_map(|number| Port::bind(number).ok()).expect("a free port");
        let address = (Ipv4Addr::LOCALHOST, port.number);
        assert_eq!((0..ATTEMPTS).find(|_| TcpStream::connect(address).is_ok()), None, "a probe made a TCP self-connection");
        let _server = TcpListener::bind(address).expect("the server listens");
        TcpStream::connect(address).expect("connect to the server");
    }
}
