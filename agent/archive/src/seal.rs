//! Encodes repository objects: compressed, then encrypted if there is a key.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::path::Path;

use regent_core::Reason;

use crate::error::Error;

/// Least work: the log must keep up with a busy primary.
const LEVEL: i32 = 1;
/// Nothing in the store is larger than this when it is opened, bytes: a damaged object shall not fill the memory.
const MOST: u64 = 256 << 20;

/// How everything that `age` has encrypted begins.
const SEALED: &[u8] = b"age-encryption.org/";

/// A key file of `age`: lines that `age-keygen` writes, or only its public part, with which backups can be made and not read.
pub struct Key {
    pub(crate) public_keys: BTreeSet<String>,
    recipients: Vec<Box<dyn age::Recipient + Send + Sync>>,
    identities: Vec<Box<dyn age::Identity + Send + Sync>>,
}

// === impl Key ===

impl Key {
    /// Reads a key file.
    ///
    /// # Errors
    ///
    /// It cannot be read, others may read it, or it holds no key.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = crate::store::read_secret(path)?;
        let mut key = Self { public_keys: BTreeSet::new(), recipients: Vec::new(), identities: Vec::new() };
        let wrong = |why: &str| {
            Error::Invalid(
                Reason::BackupKeyInvalid.tag(format!("{}: {why}: create a key with `age-keygen -o FILE`", path.display())),
            )
        };
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            key.take(line).ok_or_else(|| wrong("one of its lines is not an age key"))?;
        }
        if key.recipients.is_empty() {
            return Err(wrong("there is no key in it"));
        }
        // Classic keys and those of the new kind do not go together.
        seal(&[], Some(&key)).map_err(|error| wrong(&format!("its keys cannot be used together ({error})")))?;
        Ok(key)
    }

    pub(crate) fn has_secret(&self) -> bool {
        !self.identities.is_empty()
    }

    /// Keys of the classic kind are what most people have, and what `age-keygen` of most distributions makes.
    #[allow(deprecated)]
    fn take(&mut self, line: &str) -> Option<()> {
        if let Ok(own) = line.parse::<age::pq::Identity>() {
            self.add_recipient(own.to_public());
            self.identities.push(Box::new(own));
        } else if let Ok(own) = line.parse::<age::x25519::Identity>() {
            self.add_recipient(own.to_public());
            self.identities.push(Box::new(own));
        } else if let Ok(public) = line.parse::<age::pq::Recipient>() {
            self.add_recipient(public);
        } else {
            self.add_recipient(line.parse::<age::x25519::Recipient>().ok()?);
        }
        Some(())
    }

    fn add_recipient(&mut self, recipient: impl age::Recipient + ToString + Send + Sync + 'static) {
        self.public_keys.insert(recipient.to_string());
        self.recipients.push(Box::new(recipient));
    }

    /// Whether backups can be read with it, and not only made.
    #[must_use]
    pub fn opens(&self) -> bool {
        !self.identities.is_empty()
    }
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

/// Blocks for as long as compressing takes.
pub(crate) fn seal(bytes: &[u8], key: Option<&Key>) -> io::Result<Vec<u8>> {
    if bytes.len() as u64 > MOST {
        return Err(io::Error::other(format!("{} MiB are too much for one object", bytes.len() >> 20)));
    }
    let mut compressor = zstd::bulk::Compressor::new(LEVEL)?;
    compressor.include_checksum(true)?;
    let small = compressor.compress(bytes)?;
    let Some(key) = key else { return Ok(small) };
    let recipients = key.recipients.iter().map(|recipient| recipient.as_ref() as &dyn age::Recipient);
    let encryptor = age::Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
    let mut sealed = encryptor.wrap_output(Vec::with_capacity(small.len() + 4096))?;
    sealed.write_all(&small)?;
    sealed.finish()
}

/// The opposite of [`seal`]; the error is for people.
pub(crate) fn open(sealed: &[u8], key: Option<&Key>) -> Result<Vec<u8>, String> {
    let opened = if sealed.starts_with(SEALED) {
        let mut small = Vec::with_capacity(sealed.len());
        unseal(sealed, key)?.read_to_end(&mut small).and_then(|_| decompress(&small))
    } else {
        decompress(sealed)
    };
    opened.map_err(|error| format!("it is damaged ({error})"))
}

fn decompress(small: &[u8]) -> io::Result<Vec<u8>> {
    // A known size saves two copies. Objects of earlier releases do not state theirs.
    if let Ok(Some(size @ ..=MOST)) = zstd::zstd_safe::get_frame_content_size(small) {
        return zstd::bulk::decompress(small, usize::try_from(size).map_err(io::Error::other)?);
    }
    let mut bytes = Vec::new();
    zstd::Decoder::new(small)?.take(MOST).read_to_end(&mut bytes).map(|_| bytes)
}

/// Whether `key` opens what begins with these bytes: the first few KiB say it. The error is for people.
pub(crate) fn opens(start: &[u8], key: Option<&Key>) -> Result<(), String> {
    if start.starts_with(SEALED) { unseal(start, key).map(drop) } else { Ok(()) }
}

fn unseal(sealed: &[u8], key: Option<&Key>) -> Result<impl Read, String> {
    let Some(key) = key.filter(|key| key.opens()) else {
        return Err(Reason::BackupKeyInvalid.tag("it is encrypted: specify the secret key file (`key_file` or --key)"));
    };
    let decryptor = age::Decryptor::new_buffered(sealed).map_err(|error| format!("it is damaged ({error})"))?;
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
        std::fs::set_permissions(file.path(), PermissionsExt::from_mode(0o600)).expect("a mode");
        Key::read(file.path())
    }

    #[test]
    #[allow(deprecated)]
    fn only_the_secret_key_opens_what_its_public_part_has_sealed() {
        let (new, classic) = (age::pq::Identity::generate(), age::x25519::Identity::generate());
        for (secret, public) in [
            (new.to_string().expose_secret().to_owned(), new.to_public().to_string()),
            (classic.to_string().expose_secret().to_owned(), classic.to_public().to_string()),
        ] {
            let (secret, public) = (key(&secret).expect("a key"), key(&public).expect("a key"));
            let sealed = seal(b"rows", Some(&public)).expect("sealed");
            assert_eq!(open(&sealed, Some(&secret)).as_deref(), Ok(&b"rows"[..]));
            assert!(open(&sealed, Some(&public)).expect_err("public").contains("secret key file"));
            assert!(open(&sealed, None).expect_err("no key").contains("key_file"));
            let other = key(age::x25519::Identity::generate().to_string().expose_secret()).expect("a key");
            assert!(open(&sealed, Some(&other)).expect_err("another").contains("another key"));
            // The beginning tells it, long before anything is brought back.
            let noise: Vec<u8> =
                (0..200_000_u32).map(|n| n.wrapping_mul(n).wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
            let large = seal(&noise, Some(&public)).expect("sealed");
            let start = &large[..8 << 10];
            assert_eq!(opens(start, Some(&secret)), Ok(()));
            assert!(opens(start, Some(&public)).expect_err("public").contains("secret key file"));
            assert!(opens(start, Some(&other)).expect_err("another").contains("another key"));
        }
        assert!(key("AGE-SECRET-KEY-1NONSENSE").expect_err("refused").to_string().contains("age-keygen"));
    }
}
