//! Random numbers from the kernel.

use ring::rand::{SecureRandom as _, SystemRandom};

pub(crate) fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("getrandom does not fail on Linux");
    bytes
}

pub(crate) fn number() -> u64 {
    u64::from_le_bytes(bytes())
}
