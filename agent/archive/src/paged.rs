//! Page-level base backups (format 2): streamed in, compared page by page, and optionally incremental.
//!
//! ```text
//!   files ─► Sink: hash each page ─┬─ same hash in the parent: dropped
//!                                  └─ page part, hash part ─► Upload: compress, encrypt, store ─► index ─► manifest
//! ```
//!
//! A backup lists all its files, and stores each page that its parent does not have at the same path and offset. So the newest
//! backup of a chain that stores a page has its current contents. Only contents are compared: no LSN or file time is trusted.

pub(crate) mod chain;
mod download;
mod format;
mod hashes;
mod sink;
#[cfg(test)]
mod tests;
mod upload;

pub use sink::Sink;
pub use upload::{Upload, UploadOptions, Uploaded};
