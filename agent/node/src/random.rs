//! Random numbers for identities, from the kernel.

use std::io::Read;

use regent_sys::fs;

pub fn uuid() -> String {
    let bytes = bytes::<16>();
    let hex = hex::encode(bytes);
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..32])
}

pub fn number() -> u64 {
    u64::from_le_bytes(bytes())
}

fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fs::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes)).expect("the kernel has random numbers");
    bytes
}
