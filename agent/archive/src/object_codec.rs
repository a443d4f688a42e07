//! Encodes repository objects: compressed, then encrypted if there is a key.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::Path;

use regent_core::Reason;

use crate::error::Error;

/// The fastest level, because archiving must keep up with a busy primary.
const ZSTD_LEVEL: i32 = 1;
/// The limit for a decompressed object in bytes, so that a damaged one cannot exhaust memory.
const MAX_OBJECT_BYTES: u64 = 256 << 20;

const SIGNING_CONTEXT: &str = "Regent backup repository signature, version 1";
const AGE_MAGIC: &[u8] = b"age-encryption.org/";

/// An `age` key file, as `age-keygen` writes it. With only the public key, backups can be written but not read.
pub struct Key {
    pub(crate) public_keys: BTreeSet<String>,
    recipients: Vec<Box<dyn age::Recipient + Send + Sync>>,
    identities: Vec<Box<dyn age::Identity + Send + Sync>>,
    /// One for each secret key.
    signing_keys: Vec<[u8; 32]>,
}

impl Key {
    /// Reads a key file.
    ///
    /// # Errors
    ///
    /// The file is unreadable, is world-readable, or holds no key.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = crate::repository::read_secret(path)?;
        let mut key =
            Self { public_keys: BTreeSet::new(), recipients: Vec::new(), identities: Vec::new(), signing_keys: Vec::new() };
        let invalid = |reason: &str| {
            Error::Invalid(
                Reason::BackupKeyInvalid.tag(format!("{}: {reason}: create a key with `age-keygen -o FILE`", path.display())),
            )
        };
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            key.add_line(line).ok_or_else(|| invalid("one of its lines is not an age key"))?;
        }
        if key.recipients.is_empty() {
            return Err(invalid("there is no key in it"));
        }
        // X25519 and post-quantum keys cannot be mixed.
        encode(&[], Some(&key)).map_err(|error| invalid(&format!("its keys cannot be used together ({error})")))?;
        Ok(key)
    }

    /// Adds the secret or public key on one line of a key file. Returns `None` if the line is not a key. The deprecated X25519
    /// keys are accepted too, because most users have them and most distributions' `age-keygen` generates them.
    #[allow(deprecated)]
    fn add_line(&mut self, line: &str) -> Option<()> {
        if let Ok(identity) = line.parse::<age::pq::Identity>() {
            self.add_recipient(identity.to_public());
            self.add_identity(identity, line);
        } else if let Ok(identity) = line.parse::<age::x25519::Identity>() {
            self.add_recipient(identity.to_public());
            self.add_identity(identity, line);
        } else if let Ok(public) = line.parse::<age::pq::Recipient>() {
            self.add_recipient(public);
        } else {
            self.add_recipient(line.parse::<age::x25519::Recipient>().ok()?);
        }
        Some(())
    }

    fn add_identity(&mut self, identity: impl age::Identity + Send + Sync + 'static, text: &str) {
        self.identities.push(Box::new(identity));
        self.signing_keys.push(blake3::derive_key(SIGNING_CONTEXT, text.to_ascii_uppercase().as_bytes()));
    }

    /// A message authentication code for each secret key. Encryption proves no authorship, because the public key suffices for it.
    #[must_use]
    pub fn sign(&self, bytes: &[u8]) -> BTreeSet<String> {
        self.signing_keys.iter().map(|key| blake3::keyed_hash(key, bytes).to_string()).collect()
    }

    fn add_recipient(&mut self, recipient: impl age::Recipient + ToString + Send + Sync + 'static) {
        self.public_keys.insert(recipient.to_string());
        self.recipients.push(Box::new(recipient));
    }

    #[must_use]
    pub fn can_decrypt(&self) -> bool {
        !self.identities.is_empty()
    }

    #[must_use]
    pub fn public_keys(&self) -> &BTreeSet<String> {
        &self.public_keys
    }

    /// Blocks the thread.
    pub fn encrypt(&self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        encode(bytes, Some(self))
    }

    /// The inverse of [`Self::encrypt`].
    pub fn decrypt(&self, encrypted: &[u8]) -> io::Result<Vec<u8>> {
        decode(encrypted, Some(self)).map_err(io::Error::other)
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

/// Compresses, then encrypts if there is a key. Blocks the thread.
pub(crate) fn encode(bytes: &[u8], key: Option<&Key>) -> io::Result<Vec<u8>> {
    if bytes.len() as u64 > MAX_OBJECT_BYTES {
        return Err(io::Error::other(format!("{} MiB are too much for one object", bytes.len() >> 20)));
    }
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
    compressor.include_checksum(true)?;
    let compressed = compressor.compress(bytes)?;
    let Some(key) = key else { return Ok(compressed) };
    let recipients = key.recipients.iter().map(|recipient| recipient.as_ref() as &dyn age::Recipient);
    let encryptor = age::Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
    let mut encoded = encryptor.wrap_output(Vec::with_capacity(compressed.len() + 4096))?;
    encoded.write_all(&compressed)?;
    encoded.finish()
}

/// The inverse of [`encode`]. The error is a message for users.
pub(crate) fn decode(encoded: &[u8], key: Option<&Key>) -> Result<Vec<u8>, String> {
    let decoded = if encoded.starts_with(AGE_MAGIC) {
        let mut compressed = Vec::with_capacity(encoded.len());
        decrypt(encoded, key)?.read_to_end(&mut compressed).and_then(|_| decompress(&compressed))
    } else {
        decompress(encoded)
    };
    decoded.map_err(|error| format!("it is damaged ({error})"))
}

fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    // Decompress in one step if the frame states its size, which saves two copies. Objects of earlier releases do not.
    if let Ok(Some(size @ ..=MAX_OBJECT_BYTES)) = zstd::zstd_safe::get_frame_content_size(compressed) {
        return zstd::bulk::decompress(compressed, usize::try_from(size).map_err(io::Error::other)?);
    }
    let mut bytes = Vec::new();
    zstd::Decoder::new(compressed)?.take(MAX_OBJECT_BYTES).read_to_end(&mut bytes).map(|_| bytes)
}

/// Checks that `key` decrypts an object, from its first few KiB. The error is a message for users.
pub(crate) fn check_key(prefix: &[u8], key: Option<&Key>) -> Result<(), String> {
    if prefix.starts_with(AGE_MAGIC) { decrypt(prefix, key).map(drop) } else { Ok(()) }
}

fn decrypt(encoded: &[u8], key: Option<&Key>) -> Result<impl Read, String> {
    let Some(key) = key.filter(|key| key.can_decrypt()) else {
        return Err(Reason::BackupKeyInvalid
            .tag("it is encrypted: specify the secret key file in `key_file`, or run this with `regent` and --key"));
    };
    let decryptor = age::Decryptor::new_buffered(encoded).map_err(|error| format!("it is damaged ({error})"))?;
    let identities = key.identities.iter().map(|identity| identity.as_ref() as &dyn age::Identity);
    decryptor.decrypt(identities).map_err(|error| match error {
        age::DecryptError::NoMatchingKeys => {
            Reason::BackupKeyInvalid.tag("it is encrypted with another key than the one in `key_file`")
        }
        error => format!("it is damaged ({error})"),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use age::secrecy::ExposeSecret as _;

    use super::*;

    fn key(lines: &str) -> Result<Key, Error> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), format!("# made by age-keygen\n{lines}\n")).expect("written");
        std::fs::set_permissions(file.path(), PermissionsExt::from_mode(0o600)).expect("set the mode");
        Key::read(file.path())
    }

    #[test]
    #[allow(deprecated)]
    fn only_the_matching_secret_key_decrypts() {
        let (new, classic) = (age::pq::Identity::generate(), age::x25519::Identity::generate());
        for (secret, public) in [
            (new.to_string().expose_secret().to_owned(), new.to_public().to_string()),
            (classic.to_string().expose_secret().to_owned(), classic.to_public().to_string()),
        ] {
            let (secret, public) = (key(&secret).expect("a key"), key(&public).expect("a key"));
            let encoded = encode(b"rows", Some(&public)).expect("encrypt");
            assert_eq!(decode(&encoded, Some(&secret)).as_deref(), Ok(&b"rows"[..]));
            assert!(decode(&encoded, Some(&public)).expect_err("public key only").contains("secret key file"));
            assert!(decode(&encoded, None).expect_err("no key").contains("key_file"));
            let other = key(age::x25519::Identity::generate().to_string().expose_secret()).expect("a key");
            assert!(decode(&encoded, Some(&other)).expect_err("wrong key").contains("another key"));
            // A prefix is enough to check the key, long before a restore.
            let noise: Vec<u8> =
                (0..200_000_u32).map(|n| n.wrapping_mul(n).wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
            let large = encode(&noise, Some(&public)).expect("encrypt");
            let start = &large[..8 << 10];
            assert_eq!(check_key(start, Some(&secret)), Ok(()));
            assert!(check_key(start, Some(&public)).expect_err("public key only").contains("secret key file"));
            assert!(check_key(start, Some(&other)).expect_err("wrong key").contains("another key"));
        }
        assert!(key("AGE-SECRET-KEY-1NONSENSE").expect_err("refused").to_string().contains("age-keygen"));
    }
}
