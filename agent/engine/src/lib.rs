//! MySQL, MariaDB and PostgreSQL behind one trait.
//!
//! ```text
//!   [ agent ] ── Engine ──► [ mysql | mariadb | postgres ] ── SQL ──► the local server
//!                                      └── Host (supervisor) ──► start, stop, data-directory jobs
//! ```
//!
//! Architecture invariants: only this crate names sqlx; it decides nothing and knows nothing of Raft, epochs or leases; every
//! call ends within its deadline; every call is safe to repeat, from any state that an interrupted call may have left.

mod adoption;
pub mod alone;
pub mod client_rules;
mod compat;
pub mod config;
pub mod error;
pub mod examine;
mod first_start;
pub mod host;
mod kept_log;
pub mod mariadb;
mod my_alone;
mod my_blockers;
mod my_brake;
mod my_clients;
mod my_column;
mod my_copy;
mod my_counts;
mod my_dump;
mod my_events;
mod my_homes;
mod my_json;
mod my_kept_log;
mod my_lock;
mod my_part;
mod my_places;
mod my_relay;
mod my_rights;
mod my_session;
mod my_setup;
mod my_tls;
pub mod my_tokens;
pub mod mysql;
mod outside;
pub mod part;
mod passwords;
mod people;
pub mod postgres;
mod renewal;
mod secret;
pub mod successor;
mod tcp_table;
pub mod types;
pub mod verify;
pub mod wire;

pub use alone::{Alone, Replayed};
pub use config::{Config, Secret};
pub use error::{EngineError, Fault};
pub use examine::{Access, Examined, Finding, Heritage, Holdings};
pub use host::Host;
pub use kept_log::Stored;
pub use mariadb::Mariadb;
pub use my_homes::{homes, leads_elsewhere, parts_data};
pub use mysql::Mysql;
pub use outside::{Look, Outside, Permit, Place};
pub use part::{Part, PartialRestore, Parts};
pub use passwords::{Passwords, check_member};
pub use people::{Login, NewPassword, People};
pub use postgres::Postgres;
pub use renewal::Renewal;
pub use secret::proof;
pub use successor::{Ancestor, Lineage, Successor};
pub use types::*;
pub use verify::Contents;
pub use wire::{Authority, Certificate, DatabaseCa, Shown, Wire};

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, MemberId, Position};
use regent_supervisor::protocol::{Ask, Job, Start, StopMode};

/// For a start before which the supervisor reads the newest binary log: up to a GiB, from a cold disk.
const READ_LOG: Duration = Duration::from_secs(60);

/// One database server, the local one.
///
/// A server is always started read-only, detached, closed to clients and waiting for nobody; only the calls below change that.
/// Each `deadline` bounds the whole call, connecting included; on expiry the connection is dropped and the outcome is
/// unknown ([`Fault::Timeout`]).
#[async_trait]
pub trait Engine: Send + Sync {
    /// Which.
    fn kind(&self) -> EngineKind;

    /// Who this server is to those of other members, and they to it.
    fn wire(&self) -> &Wire;

    // === the data directory; no server needed ===

    /// Called before each [`Engine::start`]: finds out what that depends on (PostgreSQL: the version of the server's programs).
    ///
    /// # Errors
    /// [`Fault::Refused`]: this version cannot work; nothing was touched.
    async fn prepare_start(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    /// Tells what replicas' acknowledgements say, for the next [`Engine::start`]: MySQL's defaults depend on it.
    fn note_acknowledge(&self, _acknowledge: regent_core::settings::Acknowledge) {}

    /// How to start the server: read-only, detached, closed to clients, on the files as they are.
    fn start(&self) -> Start;

    /// Starts a server by `start` while another member serves that holds `successor`. MySQL and MariaDB first give up what this server made
    /// beyond that, where they can: nobody acknowledged it, and it would cost a copy.
    ///
    /// # Errors
    /// The supervisor refused.
    async fn start_behind(&self, host: &dyn Host, start: Start, _successor: &Position) -> Result<(), EngineError> {
        host.ask(Ask::Start(start), READ_LOG).await.map(drop)
    }

    /// How to start a server once that refuses the passwords of the configuration, so that it takes them from then on: for data that are
    /// known to be this cluster's, whose own passwords are lost. `made` is the one that was made for the cluster's application: accounts
    /// of people's that the configuration gives it get it too, and others stay as they are.
    fn renew(&self, made: &Secret) -> Renewal;

    /// How passwords are changed while the server runs.
    fn passwords(&self) -> &dyn Passwords;

    /// The same for people's accounts.
    fn people(&self) -> &dyn People;

    /// How to stop a server that is fenced or replicates.
    fn stop_mode(&self) -> StopMode;

    /// Initialises an empty data directory: the database, the accounts of `members` and the application's account, all
    /// without a trace in the GTID history; leaves the server stopped. Called on one member, once in a cluster's life.
    ///
    /// # Errors
    /// The directory is not empty, the tool is missing or failed, or the disk is full.
    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError>;

    /// Makes data its own that Regent did not make and that were stopped in order: what a first database has of Regent's, accounts of
    /// `members` included. All that people have in them stays as it is. Leaves the server stopped; safe to repeat.
    ///
    /// # Errors
    /// The server does not start with these settings, in its words, or refused a statement.
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &Heritage) -> Result<(), EngineError>;

    /// Takes out of the data what [`Engine::adopt`] has made, for the old server. Leaves the server stopped.
    ///
    /// # Errors
    /// As [`Engine::adopt`].
    async fn give_back(&self, host: &dyn Host, old: &Heritage) -> Result<(), EngineError>;

    /// Makes a complete copy of the donor beside the data directory (`<data>.new`), reporting progress to `host`; the caller
    /// swaps it in. Works with an empty or broken data directory too. The local server is stopped when this is called and
    /// is stopped when it returns; the copy, when started, is read-only and detached.
    ///
    /// # Errors
    /// The donor refused, there is no room (checked first), or a tool failed. The old directory is untouched.
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// Takes the local data, whose history has parted from the donor's, to the donor's history, by what differs only (PostgreSQL).
    /// The server is stopped when this is called and when it returns.
    ///
    /// # Errors
    /// A refusal ([`Fault::is_refusal`]): nothing was changed. [`Fault::Diverged`]: nor was anything, and only [`Engine::reclone`] helps.
    /// Any other: until that has, the data directory counts as empty.
    async fn rewind(&self, _host: &dyn Host, _donor: &Donor) -> Result<(), EngineError> {
        Err(EngineError::new("rewind", Fault::Server, "this engine has no rewind"))
    }

    /// The job that streams a copy of the *local* server to `stdout` (a FIFO), where [`Engine::reclone`] on the other side
    /// needs one (MariaDB); `None` where the donor's server serves copies itself.
    fn donation(&self, stdout: &std::path::Path) -> Option<Job>;

    /// Called before the job of [`Engine::donation`] runs, and when it has ended: a replica may have to apply in another way meanwhile
    /// (MariaDB).
    ///
    /// # Errors
    /// No copy can be given now.
    async fn donates(&self, _begins: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// The end of the history of a *stopped* server, where it can be read without the server (PostgreSQL, after a clean
    /// stop); `None` else.
    ///
    /// # Errors
    /// The tool failed.
    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError>;

    /// A reader of what the local server's tables hold, with a connection of its own; `None` where contents cannot be compared.
    fn contents(&self) -> Option<Box<dyn Contents>> {
        None
    }

    /// How one database or table leaves a server, and comes into another.
    fn parts(&self) -> &dyn Parts;

    /// Restores one database or table, and compares the copy.
    fn partial_restore(&self) -> &dyn PartialRestore;

    /// What a private server of this engine can be asked besides; `None` where there are no bases of it yet.
    fn alone(&self) -> Option<&dyn Alone> {
        None
    }

    /// How data come to the next major version; `None` where a newer server takes them as they are.
    fn successor(&self) -> Option<&dyn Successor> {
        None
    }

    /// A server outside of the cluster, for which this one's stands by; `None` where that cannot be.
    fn outside(&self, _place: &Place) -> Option<Box<dyn Outside>> {
        None
    }

    /// A server outside that the cluster with this id follows by logical replication; `None` where that cannot be.
    fn logical(&self, _place: &Place, _cluster_id: &str) -> Option<postgres::Logical> {
        None
    }

    // === the server ===

    /// Called once after each start of the server, before anything else is asked of it: makes good what the server itself would
    /// lose (MariaDB: applies relay logs that it would throw away, gives a fresh copy its position). Nothing to do elsewhere.
    ///
    /// # Errors
    /// What was received may be lost if the server is asked to follow now: repeat it, and answer no freeze.
    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        let _ = (host, deadline);
        Ok(())
    }

    /// Takes the last output of a server that did not start: the next [`Engine::start`] may answer it.
    fn heed(&self, _last_words: &str) {}

    /// Asked again and again while a server that was started answers nobody: it may need more than it holds before it does
    /// (PostgreSQL). Then it receives from `source`, host and port, and acknowledges nothing. Tells whether it has come to the end
    /// of all that it holds, and waits.
    ///
    /// # Errors
    /// [`Fault::Diverged`]: the source has another history, or no longer has what is needed. Any other: ask again.
    async fn assist(&self, _host: &dyn Host, _source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Where [`Engine::assist`] says that the server waits, and nobody is left to receive from: ends its recovery, closed to all.
    /// Only for the server that wrote its data last. It is stopped when this is called and when it returns.
    ///
    /// # Errors
    /// It did not start, or did not stop cleanly. It can be repeated.
    async fn end_recovery(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Err(EngineError::new("end the recovery", Fault::Server, "this engine needs none"))
    }

    /// Everything that a report needs, over the kept connection. Also the probe of an existing connection.
    ///
    /// # Errors
    /// [`Fault`] tells a hang, a refused connection, exhausted connections and a wrong password apart.
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError>;

    /// Looks for what works today and needs a person all the same, before it does harm (PostgreSQL: [`Fault::Collation`],
    /// MariaDB: [`Fault::CrashUnsafe`], [`Fault::SystemTables`], and [`Fault::Diverged`] where a newer server has changed the data).
    ///
    /// # Errors
    /// What was found; or as [`Engine::status`].
    async fn review(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Looks at the certificate that the server shows to whoever connects. Where people have said nothing of TLS, it shows the member's
    /// own from then on ([`Wire::certify`]), as far as that goes without a restart (PostgreSQL).
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn shown(&self, host: &dyn Host, deadline: Duration) -> Result<Shown, EngineError>;

    /// Has the running server show another certificate of the member's own, without an interruption. MySQL makes its own.
    ///
    /// # Errors
    /// It may show the old one still.
    async fn renew_certificate(&self, _host: &dyn Host, _new: Certificate, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::new("renew the server's certificate", Fault::Refused, "this engine makes its own"))
    }

    /// Has the running server send this chain for the certificate that it has generated itself (MySQL). The key stays.
    ///
    /// # Errors
    /// It may still send the old chain.
    async fn replace_chain(&self, _host: &dyn Host, _chain: String, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Whether members' accounts are let in by TLS only. MySQL and MariaDB: only on a writable server.
    ///
    /// # Errors
    /// It may be as before.
    async fn demand_tls(&self, host: &dyn Host, demand: bool, deadline: Duration) -> Result<(), EngineError>;

    /// Opens a new connection as a client would (on the port that clients use) and asks one question.
    ///
    /// # Errors
    /// As [`Engine::status`]. [`Fault::TooManyConnections`] is no fault of the server's health.
    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError>;

    /// The same as far as it is cheap: the server takes a new connection, and answers. Where a login costs little, it is one.
    ///
    /// # Errors
    /// As [`Engine::probe_connect`].
    async fn knock(&self, deadline: Duration) -> Result<(), EngineError> {
        self.probe_connect(deadline).await
    }

    /// A small durable write that waits for no replica and leaves no trace in the history. Only on a writable server.
    ///
    /// # Errors
    /// As [`Engine::status`]; [`Fault::DiskFull`], [`Fault::ReadOnly`]. [`Fault::Locked`] is no fault of the server's health.
    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Stops receiving, for good: a restart of the server does not receive either. With `reach`, receives first until it
    /// holds that position (or the deadline, minus what the rest needs, is over). Then tells what it holds: received or
    /// executed, and what a restart holds as well. MariaDB drains its applier first, PostgreSQL replays its local WAL. Also on a former primary that was
    /// restarted detached, and on a server that never received.
    ///
    /// # Errors
    /// The receiver could not be stopped: nothing may be concluded.
    async fn freeze(&self, host: &dyn Host, reach: Option<&Position>, deadline: Duration) -> Result<Held, EngineError>;

    /// Receives from `upstream`; its history must contain ours. Also sets what a later promotion needs. Repeating it with
    /// other flags changes them (and restarts the receiver where that is needed for them to be in force).
    ///
    /// # Errors
    /// [`Fault::Diverged`] when the histories have parted or the source no longer has what we lack: reclone.
    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError>;

    /// PostgreSQL: the next promotion makes the timeline `next`, which is not simply the next one. Other engines have none.
    ///
    /// # Errors
    /// It cannot be promised: do not promote.
    async fn pass_timelines(&self, _host: &dyn Host, _next: u32, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// PostgreSQL: has the archive of the WAL complete, so that a restore finds the newest timeline. Asked every second while the
    /// server runs; does one small thing at a time.
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn tend_archive(&self, _host: &dyn Host, _deadline: Duration) -> Result<postgres::Archiving, EngineError> {
        Ok(postgres::Archiving::default())
    }

    /// Has the server keep the log that the backups lack, as long as it can afford that; without backups (`None`) only what its settings
    /// say. On primaries and replicas alike.
    ///
    /// # Errors
    /// As [`Engine::status`]; to be repeated.
    async fn keep_log(&self, _stored: Option<&Stored>, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// PostgreSQL: the next start of the server writes what readers of changes need (change data capture).
    fn want_changes(&self, _wanted: bool) {}

    /// How the server stands with readers of changes; `None` where they read its binary log and leave nothing behind. Gives a reader up for
    /// whom more is kept than there is room.
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn changes(&self, _deadline: Duration) -> Result<Option<postgres::Changes>, EngineError> {
        Ok(None)
    }

    /// PostgreSQL: people's own rules for clients are in force as they are written now ([`Config::client_rules`]). Asked every few seconds
    /// while the server runs. Rules that are wrong change nothing.
    ///
    /// # Errors
    /// Nothing is known: ask again.
    async fn tend_clients(&self, _host: &dyn Host, _deadline: Duration) -> Result<postgres::Admission, EngineError> {
        Ok(postgres::Admission::default())
    }

    /// Becomes writable: applies everything received, stops being a replica, puts the wait for `rule` in force *before* writes
    /// open, opens writes, opens to clients, verifies with a local write that waits for nobody. Then, not on the critical path,
    /// cleans up; returns as soon as it is writable and verified.
    ///
    /// # Errors
    /// The outcome is unknown unless [`Fault::is_refusal`]: the caller kills the server.
    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;

    /// First half of a switchover on the primary: stops new writes, lets commits in flight reply, closes client sessions and
    /// refuses new ones. Replicas stay attached.
    /// Says whether the server must be stopped to make the position final (PostgreSQL: stop it with [`Engine::stop_mode`],
    /// then [`Engine::stopped_position`]), or is fenced now, with its final position.
    ///
    /// # Errors
    /// [`Fault::is_refusal`]: nothing has changed, writes are open (a long transaction holds a lock: it is named).
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError>;

    /// Fences without releasing a commit that waits: ends client sessions and makes the server read-only. `Ok` means that
    /// nothing can be acknowledged to a client any more.
    ///
    /// # Errors
    /// Any: the caller kills the server.
    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Opens a replica that is known to be on the current history to (read-only) clients, or closes it.
    ///
    /// # Errors
    /// The server did not take it.
    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError>;

    /// Closes the TCP sessions of clients on a read-only server, including those of privileged accounts. Does nothing on a writable one.
    ///
    /// # Errors
    /// As [`Engine::status`]; to be repeated.
    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError>;

    /// What [`Engine::demote`] would wait for now.
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn writers(&self, deadline: Duration) -> Result<Vec<Writer>, EngineError>;

    /// The client sessions that probably keep this replica from applying; empty when it waits for none.
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError>;

    /// On a primary: records which scheduled events are disabled, so that promotions and restores leave them disabled.
    ///
    /// # Errors
    /// As [`Engine::status`]. A write that is late goes on.
    async fn record_events(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    // === the sync set, on the serving primary ===

    /// What the server counts, for monitoring; with `sizes` what each of its databases takes on disk, too, which costs it more.
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn counts(&self, _sizes: bool, _deadline: Duration) -> Result<regent_core::counts::Counts, EngineError> {
        Ok(regent_core::counts::Counts::default())
    }

    /// Ends the sessions of clients whose machine no longer answers (PostgreSQL).
    ///
    /// # Errors
    /// They may still be there: call it again.
    async fn end_dead_clients(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Tells how many bytes are free on the data volume: a primary that keeps its log for a copy (PostgreSQL) keeps no more than fits.
    fn note_room(&self, _free_bytes: u64) {}

    /// Tells a primary how many bytes are free where the fullest of its replicas has its data; `None` where that is not known. They keep
    /// as much for readers of changes as it does (PostgreSQL).
    fn note_replicas_room(&self, _free_bytes: Option<u64>) {}

    /// The replicas that are attached now.
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn attached(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError>;

    /// Whether the server of `member` at this host and port takes a client's own address from this member's router (MariaDB's
    /// `proxy_protocol_networks`).
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn takes_origins(&self, _member: MemberId, _at: (&str, u16), _deadline: Duration) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Sees that `outside` replicas, which have no stream from this primary, find places among the connections that it allows: clients may
    /// have taken all (MySQL, MariaDB). With 0 the limit is what people have set.
    ///
    /// # Errors
    /// As [`Engine::status`]; to be repeated.
    async fn keep_places(&self, _outside: usize, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Has each group of commits wait so long before it is written (MySQL, MariaDB). With zero what people have set counts again.
    ///
    /// # Errors
    /// As [`Engine::status`]; to be repeated.
    async fn delay_commits(&self, _delay: Duration, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Puts the rule in force for every later commit; `SyncRule::none()` releases the commits that wait.
    ///
    /// # Errors
    /// The server did not take it: the old rule may be in force.
    async fn set_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;

    /// Proves that the rule is in force for everything that was written before this call: MySQL family: one binlogged
    /// marker is acknowledged; PostgreSQL: walsenders and checkpointer have it, one commit waits and returns. Then the
    /// position, read after that: the floor.
    ///
    /// # Errors
    /// [`Fault::Timeout`]: no replica acknowledged in time; the rule may be in force.
    async fn confirm_rule(&self, deadline: Duration) -> Result<Position, EngineError>;

    /// Makes it impossible for this member's server to acknowledge: locks its replication account without a trace in the
    /// history, ends its stream, sees it gone.
    ///
    /// # Errors
    /// It may still acknowledge.
    async fn exclude(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;

    /// Lets the member's server attach again (creates its account where it has none).
    ///
    /// # Errors
    /// It cannot attach.
    async fn include(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;

    /// Ends the kept connections that stand idle; they are made again when they are needed. A MySQL server that shuts down waits
    /// many seconds for clients to leave, the agent included.
    fn disconnect(&self) {}

    /// Leaves nothing in the server that an agent of an older version would not set right by itself: one may come next. A replica goes on
    /// receiving from a member if the server `runs_on`; else it is about to be stopped.
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn hand_on(&self, _runs_on: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Prepares a fast stop: `CHECKPOINT` (PostgreSQL), flush of dirty pages started. Harmless, may take long.
    ///
    /// # Errors
    /// As [`Engine::status`].
    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError>;
}
