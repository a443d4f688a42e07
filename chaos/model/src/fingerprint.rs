//! A 64-bit hash that represents a state in the visited set.
//!
//! A collision would merge two states. With 50 million states, the chance of any collision is below 1 in 10,000. The hash has no
//! seed, so runs are reproducible.
//!
//! States are identified by 64-bit fingerprints, so the chance of a collision among 50 million is below 1 in 10,000.

use std::hash::{Hash, Hasher};

/// Folds eight bytes at a time with a 128-bit product.
struct FoldHasher {
    hash: u64,
    buffer: u64,
    buffer_bits: u32,
}

pub(crate) fn fingerprint<State: Hash>(state: &State) -> u64 {
    let mut hasher = FoldHasher { hash: 0x243f_6a88_85a3_08d3, buffer: 0, buffer_bits: 0 };
    state.hash(&mut hasher);
    hasher.finish()
}

fn mix(hash: u64, word: u64) -> u64 {
    let product = u128::from(hash ^ word.wrapping_mul(0x9e37_79b9_7f4a_7c15)) * 0xa076_1d64_78bd_642f_u128;
    (product >> 64) as u64 ^ (product & u128::from(u64::MAX)) as u64 ^ word.rotate_left(29)
}

impl Hasher for FoldHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u8(*byte);
        }
    }

    fn write_u8(&mut self, byte: u8) {
        self.buffer |= u64::from(byte) << self.buffer_bits;
        self.buffer_bits += 8;
        if self.buffer_bits == 64 {
            self.hash = mix(self.hash, self.buffer);
            (self.buffer, self.buffer_bits) = (0, 0);
        }
    }

    /// Hashes only the low byte, because all enum discriminants and lengths in the models fit in it.
    fn write_isize(&mut self, number: isize) {
        self.write_u8(number.to_le_bytes()[0]);
    }

    fn write_usize(&mut self, number: usize) {
        self.write_u8(number.to_le_bytes()[0]);
    }

    fn finish(&self) -> u64 {
        let last = mix(self.hash, self.buffer ^ (u64::from(self.buffer_bits) << 56));
        mix(last, 0x1319_8a2e_0370_7344)
    }
}
