//! Backups: the repository, base backups, continuous WAL or binlog archiving, and restore planning.
//!
//! ```text
//!  <url>/<cluster>/<founding id>/founding.json              whose history this is
//!                               /epochs/<epoch>.json        where the epoch began: what older ones have beyond it never counted
//!                               /log/<epoch>/<number>       new bytes of the server's own log files, one header each
//!                               /index/<epoch>/<from>-<to>  the headers of many pieces, so that nobody reads them one by one
//!                               /summary/<number>-<random>  a few headers that stand for all indexes; only a cache
//!                               /base/<time>-<random>/manifest.json, part/<number>, checksums.json, verified.json
//!                               /base2/<time>-<random>-full|incr/…   the same names, in the format of [`paged`]
//!                               /drills/<time>.json         the outcome of a restore drill
//!                               /dumps/base/<time>-<random>/…   a logical dump, with the names of a base backup
//!                               /outcomes/<kind>/<time>.json    the last scrub, and the last failure of each task
//!                               /fork.json, abandoned.json      see [`fork`]
//!                               /predecessor.json           the cluster that a restore has replaced by this one
//!  <url>/<cluster>/journal/<last>-<first>-<member>          entries of a member's journal, as JSON lines
//!  <url>/<cluster>/disposals/<number>.json                  what the disposal deadline has deleted
//! ```
//!
//! No object name is written twice: it contains the backup history ID and the epoch, and the lease gives each epoch one writer.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod agent_client;
mod binlog;
pub mod catalogue;
mod checksum;
mod damage;
pub mod disposal;
mod disposal_log;
mod error;
mod files;
pub mod fork;
pub mod hot_standby;
mod journal;
pub mod layout;
mod limits;
mod lineage;
pub mod lives;
pub mod paged;
mod parts;
pub mod passing;
mod place;
pub mod replay;
pub mod restore;
pub mod retention;
pub mod schedule;
mod seal;
mod ship;
mod store;
mod summary;
mod tail;
mod wal;
pub mod wal_edit;
mod write_times;

pub use agent_client::Agent;
pub use catalogue::{Catalogue, Plan, Refusal, Span, Wish};
pub use damage::Damage;
pub use disposal_log::DisposalLog;
pub use error::Error;
pub use journal::JournalArchive;
pub use layout::{BaseId, Began, Extent, Founding, Manifest, Piece, Reign, Verified, founding_id};
pub use limits::Limits;
pub use lineage::has;
pub use lives::{Answer, Whose};
pub use place::{Disposable, Dumps, Failure, Life, Log, Outline, Overview, Place, Predecessor, Progress, Scrub, Task, Told};
pub use retention::Keep;
pub use schedule::Schedule;
pub use seal::Key;
pub use ship::{Serving, Shipped, Shipper};
pub use store::{Store, StoreSettings, system_trust};
