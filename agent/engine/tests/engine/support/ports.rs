//! Exclusive ports for tests: blocks below the ephemeral range, each reserved with a lock file.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, TcpListener};

const BLOCK_SIZE: u16 = 20;
/// Nothing else in this project uses these ports, and ephemeral ports start at 32768.
const PORT_RANGE: std::ops::Range<u16> = 26_000..28_000;

/// A block of ports, reserved for one test until it is dropped.
pub(crate) struct Ports {
    first: u16,
    _lock: File,
}

impl Ports {
    /// Reserves the first block that is unlocked and has no listener.
    pub(crate) fn reserve() -> Self {
        let locks = std::env::temp_dir().join("regent-test-ports");
        std::fs::create_dir_all(&locks).expect("create the directory of port locks");
        for first in PORT_RANGE.step_by(usize::from(BLOCK_SIZE)) {
            let mut options = OpenOptions::new();
            let lock = options.create(true).truncate(false).write(true).open(locks.join(first.to_string())).expect("open a lock");
            let free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
            if lock.try_lock().is_ok() && (first..first + BLOCK_SIZE).all(free) {
                return Self { first, _lock: lock };
            }
        }
        panic!("no free block of ports in {PORT_RANGE:?}");
    }

    /// The server's port of a member; `index` counts from 0.
    pub(crate) fn server(&self, index: usize) -> u16 {
        self.port_at(index)
    }

    /// The admin port of a member.
    pub(crate) fn admin(&self, index: usize) -> u16 {
        self.port_at(usize::from(BLOCK_SIZE / 2) + index)
    }

    /// A port without a listener.
    pub(crate) fn unused(&self) -> u16 {
        self.port_at(usize::from(BLOCK_SIZE - 1))
    }

    fn port_at(&self, offset: usize) -> u16 {
        assert!(offset < usize::from(BLOCK_SIZE));
        self.first + u16::try_from(offset).expect("a small number")
    }
}
