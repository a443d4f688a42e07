//! Backups: the repository, base backups, continuous WAL or binlog archiving, and restore planning.
//!
//! ```text
//!  <url>/<cluster>/<history ID>/founding.json               the cluster that owns this backup history
//!                               /epochs/<epoch>.json        where a primary's term began; older log past that position is ignored
//!                               /log/<epoch>/<number>       a piece (log chunk): a header, and new bytes of the WAL or binlog
//!                               /index/<epoch>/<from>-<to>  the headers of many pieces, readable in one request
//!                               /summary/<number>-<random>  a few headers that summarize all indexes; only a cache
//!                               /base/<time>-<random>/manifest.json, part/<number>, checksums.json, verified.json
//!                               /base2/<time>-<random>-full|incr/…   page-level backups ([`paged`]); same file layout as base/
//!                               /drills/<time>.json         the outcome of a restore drill
//!                               /dumps/base/<time>-<random>/…   a logical dump; same file layout as base/
//!                               /outcomes/<kind>/<time>.json    the last scrub, and the last failure of each task
//!                               /outcomes/unreplayable/<transaction>.json   a transaction that a replay has failed on
//!                               /relations/<time>           PostgreSQL: which table each file belongs to
//!                               /fork.json, abandoned.json      see [`fork`]
//!                               /predecessor.json           the cluster that this cluster was restored from
//!  <url>/<cluster>/journal/<last>-<first>-<member>          entries of a member's journal, as JSON lines
//!  <url>/<cluster>/disposals/<number>.json                  records of backups deleted for exceeding the maximum age
//! ```
//!
//! No object name is written twice: it contains the backup history ID and the epoch, and the lease gives each epoch one writer.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod agent_client;
mod binlog;
pub mod catalogue;
pub mod changes;
mod checksum;
mod compat;
mod damage;
pub mod disposal;
mod disposal_log;
mod error;
pub mod fork;
pub mod fuzzing;
mod history;
pub mod hot_standby;
mod journal;
pub mod layout;
mod limits;
mod lineage;
mod log_files;
mod object_codec;
pub mod paged;
mod parts;
pub mod replay;
mod repository;
pub mod restore;
pub mod retention;
pub mod schedule;
pub mod selection;
mod ship;
mod summary;
mod tail;
mod unreplayable;
mod wal;
pub mod wal_edit;
mod write_times;

pub use crate::compat::root::*;
pub use agent_client::Agent;
pub use binlog::binlog_start;
pub use catalogue::{Catalogue, Plan, RecoveryTarget, Refusal, Span};
pub use damage::Damage;
pub use disposal_log::DisposalLog;
pub use error::Error;
pub use history::{
    BackupHistory, Covered, Disposable, Dumps, Failure, Incarnation, Log, Outline, Overview, Predecessor, Progress, ProgressFn,
    Scrub, Task,
};
pub use journal::JournalArchive;
pub use layout::{BaseId, EpochId, EpochStart, Extent, HistoryRecord, Manifest, Piece, Verified, history_id};
pub use limits::Limits;
pub use lineage::has_reached;
pub use object_codec::Key;
pub use repository::{Repository, StoreSettings, system_trust};
pub use retention::RetentionPolicy;
pub use schedule::Schedule;
pub use selection::{HistoryPlan, HistorySelector};
pub use ship::{PrimaryInfo, Shipped, Shipper};
pub use unreplayable::{Unreplayable, transaction_name};
pub use write_times::Sampler;
