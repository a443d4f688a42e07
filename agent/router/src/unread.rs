//! Whether a peer may have more to read than its window holds.
//!
//! A client whose machine has died must lose its session soon, and its locks. But to the kernel's limit for that, a closed window is the same
//! as death: a dump into a slow pipe, an import that waits for a lock. So the limit rests from a long message until the peer's answer.

/// Fewer bytes than this fit into a peer's window, whether it reads or not.
const WINDOW: usize = 16 << 10;

/// Of one side of a session.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unread {
    /// Written after the peer spoke last.
    bytes: usize,
    /// The last write found no room.
    is_full: bool,
}

// === impl Unread ===

impl Unread {
    pub(crate) fn may_be_much(self) -> bool {
        self.is_full || self.bytes >= WINDOW
    }

    pub(crate) fn written(self, bytes: usize) -> Self {
        Self { bytes: self.bytes.saturating_add(bytes), is_full: false }
    }

    pub(crate) fn full(self) -> Self {
        Self { is_full: true, ..self }
    }

    /// Who speaks has read, as a rule; a reader of changes also speaks while it does not.
    pub(crate) fn answered(self) -> Self {
        if self.is_full { self } else { Self::default() }
    }
}
