//! A password as MySQL's `caching_sha2_password` stores it: SHA-256-crypt with 5000 rounds and a salt of 20 characters.
//!
//! No password policy applies to an account that is created from a hash, because the server never sees the password. The
//! algorithm is Ulrich Drepper's "Unix crypt using SHA-256". It is implemented here because other implementations truncate the
//! salt to 16 characters.

use std::hash::{BuildHasher as _, RandomState};

use ring::digest::{SHA256, digest};

/// Encodes the salt and the digest.
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

const SALT_LEN: usize = 20;
const DIGEST_LEN: usize = 43;

/// The number of SHA-256 rounds. The stored hash has it in thousands: the `005` of `$A$005$`.
const ROUNDS: usize = 5000;

/// The value for `IDENTIFIED WITH caching_sha2_password AS '…'`. It needs no escaping, and has a new salt at each call.
pub(super) fn generate(password: &str) -> String {
    let mut salt = [0; SALT_LEN];
    // Salts must differ but need not be secret, so `RandomState` is random enough.
    let random = RandomState::new();
    for (index, part) in salt.chunks_mut(10).enumerate() {
        let mut bits = random.hash_one(index);
        for byte in part {
            *byte = ALPHABET[(bits % 64) as usize];
            bits /= 64;
        }
    }
    hash_with_salt(password.as_bytes(), &salt)
}

/// Whether a stored `authentication_string` matches `password`. The server's salts may contain any byte, and it stores the rounds
/// in thousands, in hexadecimal.
pub(super) fn verify(stored: &[u8], password: &str) -> bool {
    let Some((rounds, rest)) = stored.strip_prefix(b"$A$").and_then(|rest| rest.split_at_checked(3)) else { return false };
    let rounds = std::str::from_utf8(rounds).ok().and_then(|text| usize::from_str_radix(text, 16).ok()).unwrap_or(0);
    match rest.strip_prefix(b"$").and_then(|rest| rest.split_at_checked(SALT_LEN)) {
        Some((salt, text)) => text.len() == DIGEST_LEN && digest_of(password.as_bytes(), salt, rounds * 1000).as_bytes() == text,
        None => false,
    }
}

fn hash_with_salt(password: &[u8], salt: &[u8]) -> String {
    format!("$A$005${}{}", String::from_utf8_lossy(salt), digest_of(password, salt, ROUNDS))
}

fn digest_of(password: &[u8], salt: &[u8], rounds: usize) -> String {
    let mixed = sha(&[password, salt, password]);
    let mut first = [password, salt, &repeat(&mixed, password.len())].concat();
    let mut bits = password.len();
    while bits > 0 {
        first.extend_from_slice(if bits & 1 == 1 { &mixed } else { password });
        bits /= 2;
    }
    let mut hash = sha(&[&first]);
    let passwords = repeat(&sha(&[&password.repeat(password.len())]), password.len());
    let salts = repeat(&sha(&[&salt.repeat(16 + usize::from(hash[0]))]), salt.len());
    for round in 0..rounds {
        let (odd, third, seventh) = (round % 2 == 1, round % 3 != 0, round % 7 != 0);
        let parts: [&[u8]; 4] = [
            if odd { &passwords } else { &hash },
            if third { &salts } else { &[] },
            if seventh { &passwords } else { &[] },
            if odd { &hash } else { &passwords },
        ];
        hash = sha(&parts);
    }
    encode(&hash)
}

fn sha(parts: &[&[u8]]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, &parts.concat()).as_ref());
    hash
}

/// Repeats the hash to fill `length` bytes.
fn repeat(hash: &[u8; 32], length: usize) -> Vec<u8> {
    hash.iter().copied().cycle().take(length).collect()
}

/// Encodes the digest as 43 characters, four for every three bytes, in the algorithm's permuted order.
fn encode(hash: &[u8; 32]) -> String {
    let mut text = String::with_capacity(43);
    let mut write = |[high, middle, low]: [u8; 3], characters: usize| {
        let mut bits = u32::from(high) << 16 | u32::from(middle) << 8 | u32::from(low);
        for _ in 0..characters {
            text.push(char::from(ALPHABET[(bits % 64) as usize]));
            bits /= 64;
        }
    };
    let (mut a, mut b, mut c) = (0, 10, 20);
    for _ in 0..10 {
        write([hash[a], hash[b], hash[c]], 4);
        (a, b, c) = ((c + 1) % 30, (a + 1) % 30, (b + 1) % 30);
    }
    write([0, hash[31], hash[30]], 3);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// MySQL 9.7 accepts the expected hash.
    #[test]
    fn hash_matches_the_servers_format() {
        let known = "$A$005$abcdefghijklmnopqrst5RskoKqVY1Iq1j5.WKO7YC3tqZHlpo6oZZEDh2Gk7E0";
        assert_eq!(hash_with_salt(b"abc", b"abcdefghijklmnopqrst"), known);
    }

    #[test]
    fn stored_hash_verifies_only_its_password() {
        let known = b"$A$005$abcdefghijklmnopqrst5RskoKqVY1Iq1j5.WKO7YC3tqZHlpo6oZZEDh2Gk7E0";
        assert!(verify(known, "abc") && !verify(known, "abd") && !verify(&known[..40], "abc") && !verify(b"", ""));
    }

    #[test]
    fn salts_differ_and_need_no_quoting() {
        let (one, other) = (generate("it's"), generate("it's"));
        assert!(one != other && one.len() == 70);
        assert!(one.chars().all(|c| c == '$' || ALPHABET.contains(&(c as u8))));
    }
}
