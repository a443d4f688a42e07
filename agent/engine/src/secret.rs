//! A password that may be changed while it is in use.
//!
//! ```text
//!   password file:   new     the password that the accounts should have
//!                    old     the password that they may still have
//! ```
//!
//! All clones of a `Secret` change together. If one password is refused, a login tries the other known passwords, so members,
//! accounts and replicas may learn of a change in any order.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use ring::digest::{SHA256, digest};

/// A password. Never printed, and never passed on a command line.
#[derive(Clone)]
pub struct Secret(Arc<SecretState>);

struct SecretState {
    first_node: Node,
    /// The index of the password that a server accepted last.
    current_index: AtomicUsize,
    /// The index of the password that the local server's replication receiver was configured with.
    receiver_index: AtomicUsize,
    file: Option<PathBuf>,
}

/// A node in the list of known passwords. The list is append-only, so references from [`Secret::reveal`] stay valid.
struct Node {
    text: String,
    next: OnceLock<Box<Node>>,
}

/// A digest with which members compare passwords without revealing them. Sent only over connections between members.
#[must_use]
pub fn proof(nonce: u64, passwords: [&str; 2]) -> String {
    let text = format!("{nonce}\n{}\n{}", passwords[0], passwords[1]);
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// Reads a Regent password file, which has one password per line, newest first.
fn read_passwords(file: &Path) -> Vec<String> {
    #[allow(clippy::disallowed_methods, reason = "the administrator controls this file")]
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().map(|line| line.trim_end().to_owned()).filter(|line| !line.is_empty()).collect()
}

impl Secret {
    /// Wraps a constant password.
    #[must_use]
    pub fn new(password: impl Into<String>) -> Self {
        Self::from_parts(password.into(), None)
    }

    /// A password that is `text` now, and whose file may be changed at any time.
    #[must_use]
    pub fn in_file(text: impl Into<String>, file: &Path) -> Self {
        Self::from_parts(text.into(), Some(file.to_owned()))
    }

    fn from_parts(text: String, file: Option<PathBuf>) -> Self {
        let first_node = Node { text, next: OnceLock::new() };
        Self(Arc::new(SecretState { first_node, current_index: AtomicUsize::new(0), receiver_index: AtomicUsize::new(0), file }))
    }

    /// The plaintext that a server accepted last. Use it only to send it to a server.
    #[must_use]
    pub fn reveal(&self) -> &str {
        let current = self.0.current_index.load(Ordering::Acquire);
        self.nodes().nth(current).map_or(&self.0.first_node.text, |node| &node.text)
    }

    /// Reads from the file the password that the accounts should have. `None` if it is unreadable. Blocking I/O.
    #[must_use]
    pub fn wanted(&self) -> Option<String> {
        read_passwords(self.0.file.as_ref()?).into_iter().next()
    }

    /// Calls `open` with the current password and, if that is refused, with the others. Returns the first refusal if none is
    /// accepted.
    pub(crate) async fn try_all<T, E, F>(&self, open: impl Fn(String) -> F, is_refusal: impl Fn(&E) -> bool) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        let refused = match open(self.reveal().to_owned()).await {
            Err(refused) if is_refusal(&refused) => refused,
            other => return other,
        };
        for other in self.other_passwords() {
            if let Ok(opened) = open(other.clone()).await {
                self.prefer(&other);
                return Ok(opened);
            }
        }
        Err(refused)
    }

    /// The other passwords that a server may accept: all lines of the file, and all earlier passwords. Blocking I/O.
    pub(crate) fn other_passwords(&self) -> Vec<String> {
        for line in self.0.file.iter().flat_map(|file| read_passwords(file)) {
            self.intern(&line);
        }
        let current = self.reveal();
        self.nodes().map(|node| node.text.clone()).filter(|text| text != current).collect()
    }

    /// Makes `text` the current password, because a server has accepted it.
    pub fn prefer(&self, text: &str) {
        self.0.current_index.store(self.intern(text), Ordering::Release);
    }

    /// Whether the local receiver has the current password.
    #[must_use]
    pub fn is_on_receiver(&self) -> bool {
        self.0.receiver_index.load(Ordering::Acquire) == self.0.current_index.load(Ordering::Acquire)
    }

    /// Marks the local receiver's password as unknown, so that the next [`crate::traits::Replication::follow`] call configures
    /// the current password.
    pub fn mark_receiver_stale(&self) {
        self.0.receiver_index.store(usize::MAX, Ordering::Release);
    }

    /// All known passwords, the current one first. Blocks to read a small file.
    #[must_use]
    pub fn known(&self) -> Vec<String> {
        let others = self.other_passwords();
        std::iter::once(self.reveal().to_owned()).chain(others).collect()
    }

    /// Records that the local receiver has the current password.
    pub(crate) fn mark_on_receiver(&self) {
        self.0.receiver_index.store(self.0.current_index.load(Ordering::Acquire), Ordering::Release);
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        std::iter::successors(Some(&self.0.first_node), |node| node.next.get().map(|next| &**next))
    }

    /// Returns the index of a password, appending it if it is new.
    fn intern(&self, text: &str) -> usize {
        let (mut node, mut index) = (&self.0.first_node, 0);
        while node.text != text {
            node = node.next.get_or_init(|| Box::new(Node { text: text.to_owned(), next: OnceLock::new() }));
            index += 1;
        }
        index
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
    fn cloned_secrets_share_the_current_password_and_reread_the_password_file() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "old\n").expect("write the password file");
        let secret = Secret::in_file("old", file.path());
        let clone = secret.clone();
        let revealed = clone.reveal();
        assert_eq!((secret.other_passwords(), secret.wanted().as_deref()), (vec![], Some("old")));
        std::fs::write(file.path(), "new\nold\n").expect("write the password file");
        assert_eq!((clone.other_passwords(), clone.wanted().as_deref()), (vec!["new".to_owned()], Some("new")));
        secret.prefer("new");
        assert_eq!((clone.reveal(), revealed, clone.other_passwords()), ("new", "old", vec!["old".to_owned()]));
        assert!(!clone.is_on_receiver());
        clone.mark_on_receiver();
        assert!(secret.is_on_receiver());
    }

    #[test]
    fn password_digest_depends_on_nonce_and_passwords() {
        let first = proof(7, ["a", "b"]);
        assert_eq!(first, proof(7, ["a", "b"]));
        assert!(first != proof(8, ["a", "b"]) && first != proof(7, ["b", "a"]) && first != proof(7, ["a", "c"]));
    }
}
