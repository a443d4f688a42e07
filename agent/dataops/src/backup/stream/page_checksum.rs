//! PostgreSQL's data page checksum: 32 interleaved FNV-style hashes, folded with the block number. No I/O.

pub(super) const PAGE_SIZE: usize = 8192;
/// Bytes hashed per step: one 32-bit word for each of the 32 hashes.
const ROW_SIZE: usize = 128;
const PRIME: u32 = 0x0100_0193;
/// Fixed by the page format.
const SEEDS: [u32; 32] = [
    0x5b1f36e9, 0xb8525960, 0x02ab50aa, 0x1de66d2a, 0x79ff467a, 0x9bb9f8a3, 0x217e7cd2, 0x83e13d2c, 0xf8d4474f, 0xe39eb970,
    0x42c6ae16, 0x993216fa, 0x7b093b5d, 0x98daff3c, 0xf718902a, 0x0b1c9cdb, 0xe58f764b, 0x187636bc, 0x5d7b3bb1, 0xe73de7de,
    0x92bec979, 0xcca6c0b2, 0x304a0979, 0x85aa43d4, 0x783125bb, 0x6ca8eaa2, 0xe407eac6, 0x4b5cfc3e, 0x9fbf8c76, 0x15ca20be,
    0xf2ca9fd3, 0x959bd756,
];

/// Whether the server would accept this page at this block number. A page that was never used is all zeros.
pub(super) fn is_valid(page: &[u8; PAGE_SIZE], block: u32) -> bool {
    let (rows, _) = page.as_chunks::<ROW_SIZE>();
    let (mut header, mut hashes) = (rows[0], SEEDS);
    let stored = u16::from_ne_bytes([header[8], header[9]]);
    header[8..10].fill(0);
    mix(&mut hashes, &[header]);
    mix(&mut hashes, &rows[1..]);
    mix(&mut hashes, &[[0; ROW_SIZE]; 2]);
    hashes.iter().fold(block, |all, hash| all ^ hash) % 0xffff + 1 == u32::from(stored) || *page == [0; PAGE_SIZE]
}

fn mix(hashes: &mut [u32; 32], rows: &[[u8; ROW_SIZE]]) {
    for row in rows {
        for (hash, word) in hashes.iter_mut().zip(row.as_chunks().0) {
            let mixed = *hash ^ u32::from_ne_bytes(*word);
            *hash = mixed.wrapping_mul(PRIME) ^ (mixed >> 17);
        }
    }
}
