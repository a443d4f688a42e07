//! A password that may be changed while it is in use.
//!
//! ```text
//!   its file:   new     what the accounts are to have
//!               old     what they may have still
//! ```
//!
//! All clones change together. A login that is refused with one line tries the others, so members, accounts and replicas may
//! learn of a change in any order.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use ring::digest::{SHA256, digest};

/// A password. Never printed, never in an argument.
#[derive(Clone)]
pub struct Secret(Arc<SecretState>);

struct SecretState {
    first: Link,
    /// The number of the one that a server took last.
    used: AtomicUsize,
    /// The number of the one that the local server's receiver was given.
    given: AtomicUsize,
    file: Option<PathBuf>,
}

/// One that is known, and whatever was learnt after it: what was revealed once stays where it is.
struct Link {
    text: String,
    next: OnceLock<Box<Link>>,
}

/// A name for these passwords that tells nobody anything who does not know them. For members, over their own connections.
#[must_use]
pub fn proof(nonce: u64, passwords: [&str; 2]) -> String {
    let text = format!("{nonce}\n{}\n{}", passwords[0], passwords[1]);
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// The passwords in a file of Regent's own, one a line, the newest first.
fn lines(file: &Path) -> Vec<String> {
    #[allow(clippy::disallowed_methods, reason = "the administrator controls this file")]
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().map(|line| line.trim_end().to_owned()).filter(|line| !line.is_empty()).collect()
}

// === impl Secret ===

impl Secret {
    /// Wraps a password that stays.
    #[must_use]
    pub fn new(password: impl Into<String>) -> Self {
        Self::with(password.into(), None)
    }

    /// A password that is `text` now, and whose file may be changed at any time.
    #[must_use]
    pub fn in_file(text: impl Into<String>, file: &Path) -> Self {
        Self::with(text.into(), Some(file.to_owned()))
    }

    fn with(text: String, file: Option<PathBuf>) -> Self {
        let first = Link { text, next: OnceLock::new() };
        Self(Arc::new(SecretState { first, used: AtomicUsize::new(0), given: AtomicUsize::new(0), file }))
    }

    /// The password itself, as a server took it last; for the wire only.
    #[must_use]
    pub fn reveal(&self) -> &str {
        let used = self.0.used.load(Ordering::Acquire);
        self.links().nth(used).map_or(&self.0.first.text, |link| &link.text)
    }

    /// What the accounts are to have, by the file as it is now; `None` where it cannot be read. Blocks.
    #[must_use]
    pub fn wanted(&self) -> Option<String> {
        lines(self.0.file.as_ref()?).into_iter().next()
    }

    /// What `open` gives by the password that was good last; while it is changed, by another one. The first refusal is the answer where
    /// none is taken.
    pub(crate) async fn try_all<T, E, F>(&self, open: impl Fn(String) -> F, is_refusal: impl Fn(&E) -> bool) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let refused = match open(self.reveal().to_owned()).await {
            Err(refused) if is_refusal(&refused) => refused,
            other => return other,
        };
        for other in self.others() {
            if let Ok(opened) = open(other.clone()).await {
                self.prefer(&other);
                return Ok(opened);
            }
        }
        Err(refused)
    }

    /// Whatever else a server may take: all lines of the file, and what was known before. Blocks.
    pub(crate) fn others(&self) -> Vec<String> {
        for line in self.0.file.iter().flat_map(|file| lines(file)) {
            self.number(&line);
        }
        let used = self.reveal();
        self.links().map(|link| link.text.clone()).filter(|text| text != used).collect()
    }

    /// A server has taken this one.
    pub fn prefer(&self, text: &str) {
        self.0.used.store(self.number(text), Ordering::Release);
    }

    /// Whether the local receiver has the one in use.
    #[must_use]
    pub fn is_given(&self) -> bool {
        self.0.given.load(Ordering::Acquire) == self.0.used.load(Ordering::Acquire)
    }

    /// What the local receiver has is not known: it gets the one in use at the next order to follow.
    pub fn give_again(&self) {
        self.0.given.store(usize::MAX, Ordering::Release);
    }

    /// All that are known, the one in use first. Blocks for as long as it takes to read a small file.
    #[must_use]
    pub fn known(&self) -> Vec<String> {
        let others = self.others();
        std::iter::once(self.reveal().to_owned()).chain(others).collect()
    }

    /// The local receiver was given the one in use.
    pub(crate) fn give(&self) {
        self.0.given.store(self.0.used.load(Ordering::Acquire), Ordering::Release);
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        std::iter::successors(Some(&self.0.first), |link| link.next.get().map(|next| &**next))
    }

    /// The number of a password, which is known from here on.
    fn number(&self, text: &str) -> usize {
        let (mut link, mut number) = (&self.0.first, 0);
        while link.text != text {
            link = link.next.get_or_init(|| Box::new(Link { text: text.to_owned(), next: OnceLock::new() }));
            number += 1;
        }
        number
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.reveal() == other.reveal()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clones_change_together_and_know_every_line() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "old\n").expect("written");
        let secret = Secret::in_file("old", file.path());
        let clone = secret.clone();
        let revealed = clone.reveal();
        assert_eq!((secret.others(), secret.wanted().as_deref()), (vec![], Some("old")));
        std::fs::write(file.path(), "new\nold\n").expect("written");
        assert_eq!((clone.others(), clone.wanted().as_deref()), (vec!["new".to_owned()], Some("new")));
        secret.prefer("new");
        assert_eq!((clone.reveal(), revealed, clone.others()), ("new", "old", vec!["old".to_owned()]));
        assert!(!clone.is_given());
        clone.give();
        assert!(secret.is_given());
    }

    #[test]
    fn a_proof_fits_these_passwords_and_this_question_alone() {
        let first = proof(7, ["a", "b"]);
        assert_eq!(first, proof(7, ["a", "b"]));
        assert!(first != proof(8, ["a", "b"]) && first != proof(7, ["b", "a"]) && first != proof(7, ["a", "c"]));
    }
}
