//! The target directory of a restore. It is checked before anything is copied, and emptied if the restore fails.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use regent_archive::{Damage, Log};
use regent_core::versions::Version;
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::Secret;
use regent_engine::temporary::Handover;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Ask, Done, Job, Tool};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::plan::RestorePlan;
use super::replay::{self, Interrupted, Restored};
use super::rollback::{RollbackData, remove};
use super::tablespace_mapping::Mapping;
use super::{Args, drill, rollback, tablespace_mapping};
use crate::backup::stream::fixups;
use crate::free_space::SpaceBudget;
use crate::progress::ProgressReport;
use crate::server_cache::Replay;

/// Small requests.
const SHORT: Duration = Duration::from_secs(60);
/// Removing what may be a whole database.
const REMOVE: Duration = Duration::from_secs(3600);
/// Beside the data and their log: what a replay writes itself.
const SPARE: u64 = 256 << 20;

/// A data directory that can take a restore.
pub(super) struct Target {
    data: PathBuf,
    log: PathBuf,
    /// What is set aside for it.
    aside: Option<RollbackData>,
    /// Where a database serves beside it.
    room: Option<SpaceBudget>,
    hold_events: bool,
    mappings: Vec<Mapping>,
}

/// Refuses what cannot work, before anything is changed.
///
/// # Errors
/// The member is none of the first, or belongs to a cluster; the data directory is not empty, or its volume has no room.
pub(super) async fn examine(config: &Config, choice: &RestorePlan, args: &Args) -> anyhow::Result<Target> {
    let database = config
        .database
        .as_ref()
        .with_context(|| Reason::WrongMember.tag("a witness has no database: restore on another member"))?;
    ensure!(
        config.is_first(),
        Reason::WrongMember.tag(format!(
            "{} is not listed in `members`: restore on a member that is, and the others clone from it",
            config.member.name
        ))
    );
    let data = database.data_dir.clone();
    let aside = if args.in_place {
        rollback::see_all_stopped(config).await?;
        Some(RollbackData::of(config)?)
    } else {
        let (directory, data) = (&config.directory, data.display());
        let remedy = "--in-place sets the existing data aside";
        ensure!(
            is_unused(directory)?,
            Reason::AlreadyBootstrapped
                .tag(format!("this member belongs to a cluster ({} is not empty): {remedy}", directory.display()))
        );
        // Left by a restore or a first start that was interrupted: it counts as empty.
        let unfinished = with_suffix(&database.data_dir, ".unfinished").exists();
        ensure!(
            is_empty(&database.data_dir)? || unfinished,
            Reason::DataDirectoryNotEmpty.tag(format!("{data} is not empty: {remedy}"))
        );
        None
    };
    see_room(&SpaceBudget::of(&data, &[])?, choice)?;
    let (hold_events, mappings) = (args.hold_events, args.tablespace_mapping.clone());
    ensure!(mappings.is_empty() || config.engine == EngineKind::Postgres, "--tablespace-mapping is for PostgreSQL only");
    tablespace_mapping::check(&mappings)?;
    Ok(Target { log: with_suffix(&data, ".log"), data, aside, room: None, hold_events, mappings })
}

/// Refuses a volume without room for the database that is restored.
pub(super) fn see_room(room: &SpaceBudget, choice: &RestorePlan) -> anyhow::Result<()> {
    room.see(choice.base.manifest.bytes + choice.log() + SPARE)
}

// === impl Target ===

impl Target {
    /// A directory that nobody else uses, while the member's own database serves.
    pub(super) fn scratch(data: &Path, room: SpaceBudget) -> Self {
        Self {
            data: data.to_owned(),
            log: with_suffix(data, ".log"),
            aside: None,
            room: Some(room),
            hold_events: false,
            mappings: Vec::new(),
        }
    }

    pub(super) fn holding_events(self, hold_events: bool) -> Self {
        Self { hold_events, ..self }
    }

    /// Restores, and returns what the server holds then; it is stopped.
    ///
    /// # Errors
    /// What failed, or is missing. The data directory is empty then.
    pub(super) async fn restore(
        self,
        config: &Config,
        me: MemberId,
        choice: &RestorePlan,
        made: &Secret,
    ) -> anyhow::Result<Restored> {
        let config = &self.with_replay_cache(config, choice)?;
        let server = TemporaryServer::open(config, me, &self.data, "r").await?;
        check_version(config, &server, &choice.base.manifest.server_version).await?;
        if let Some(alone) = server.engine().alone() {
            alone.place(server.host(), true).await?;
        }
        remove(&self.log)?;
        if let Some(aside) = &self.aside {
            aside.set()?;
        }
        let begun = server.host().ask(Ask::Run(Job::BeginData), REMOVE).await;
        let restored = match begun {
            Ok(_) => self.fill(config, &server, choice, made).await,
            Err(error) => Err(error.into()),
        };
        let left = remove(&self.log);
        let settled = settle(&server, restored.is_ok()).await;
        let closed = server.close().await;
        // Whatever else failed: a member that had a database has it again.
        if let (Err(error), Some(aside)) = (&restored, &self.aside) {
            aside.put_back().with_context(|| format!("{error:#}; the automatic rollback failed too: retry it with --undo"))?;
        }
        let held = restored?;
        settled?;
        closed?;
        left.map(|()| held)
    }

    fn with_replay_cache(&self, config: &Config, choice: &RestorePlan) -> anyhow::Result<Config> {
        let bytes = choice.base.manifest.bytes + choice.log();
        let room = self.room.clone().map_or_else(|| SpaceBudget::of(&self.data, &[]), Ok)?;
        let is_beside_server = self.room.is_some() && !config.witness;
        let replay = Replay { is_beside_server, bytes, spare_bytes: room.spare(bytes + SPARE) };
        Ok(if self.room.is_some() { replay.configure(config) } else { replay.configure_own(config) })
    }

    async fn fill(
        &self,
        config: &Config,
        server: &TemporaryServer,
        choice: &RestorePlan,
        made: &Secret,
    ) -> anyhow::Result<Restored> {
        let began = Instant::now();
        let (log, handover) = recorded(config, choice, began, self.download(choice).await).await?;
        let download = began.elapsed();
        crate::backup::keyring::install(config, &self.data)?;
        tablespace_mapping::check_known(&self.data, &self.mappings)?;
        if let Some(alone) = server.engine().alone() {
            if choice.base.manifest.streamed && config.engine == EngineKind::Mariadb {
                let prepared = self.guard(async { Ok(alone.prepare_streamed(server.host()).await?) });
                recorded(config, choice, began, prepared.await).await?;
                fixups::remove_dropped_databases(&self.data)?;
            }
            alone.place(server.host(), false).await?;
        }
        let handover = Handover {
            hold_events: self.hold_events,
            invalid_in_base: Some(choice.base.manifest.invalid_databases.clone()),
            ..handover
        };
        let replayed = replay::run(server, &choice.plan.position, &log, (made, choice.above), (Interrupted::Anew, &handover));
        let mut restored = recorded(config, choice, began, self.guard(Box::pin(replayed)).await).await?;
        restored.notes.extend(tablespace_mapping::apply(config, &self.data, &self.mappings)?);
        Ok(Restored { download, ..restored })
    }

    /// Puts the base backup and the log where the server reads them.
    async fn download(&self, choice: &RestorePlan) -> anyhow::Result<(Log, Handover)> {
        let RestorePlan { place, plan, .. } = choice;
        let teller = ProgressReport::new("downloading the backup");
        let told = |progress| teller.tell(progress);
        let fetched = async { place.fetch_base(&plan.base, &self.data, &told).await.map_err(anyhow::Error::from) };
        let manifest = self.guard(Box::pin(fetched)).await?;
        teller.done(&format!("{} MiB", manifest.bytes >> 20));
        let teller = ProgressReport::new("downloading the log");
        let told = |progress| teller.tell(progress);
        let fetched = async { place.fetch_log_after(&self.data, plan, &self.log, &told).await.map_err(anyhow::Error::from) };
        let mut log = self.guard(Box::pin(fetched)).await?;
        teller.done(&format!("files: {}", log.files.len()));
        if manifest.streamed {
            let data = self.data.clone();
            tokio::task::spawn_blocking(move || fixups::apply(&data)).await??;
            // A segment that is cut before the end of the backup must not replace the backup's own.
            if manifest.engine == EngineKind::Postgres && log.reaches == manifest.position {
                log.files.clear();
            }
        }
        let handover = replay::lay(&log, &self.data).await?;
        Ok((log, handover))
    }

    /// A database that serves on the same volume comes first.
    async fn guard<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        match &self.room {
            Some(room) => room.guard(work).await,
            None => work.await,
        }
    }
}

/// A backup that fails to restore must not go on counting as restorable.
async fn recorded<T>(config: &Config, choice: &RestorePlan, began: Instant, result: anyhow::Result<T>) -> anyhow::Result<T> {
    let Err(error) = &result else { return result };
    match damage_in(error).filter(Damage::is_data) {
        // The restore goes on with another backup. Whoever restores may have read access only.
        Some(damage) => _ = choice.place.record_damage(&damage).await,
        // A wrong request says nothing about the backups.
        None if matches!(error.downcast_ref(), Some(regent_archive::Error::Invalid(_))) => {}
        None => drill::record_failure(&choice.place, drill::outcome(config, choice, began.elapsed()), error).await,
    }
    result
}

/// The object of the repository that caused the error.
pub(super) fn damage_in(error: &anyhow::Error) -> Option<Damage> {
    Damage::of(error.downcast_ref()?)
}

/// The data directory is whole, or it is empty again: what a restore that failed has left is worth nothing, and takes room.
async fn settle(server: &TemporaryServer, is_whole: bool) -> anyhow::Result<()> {
    if !is_whole {
        let _killed = server.host().ask(Ask::Kill, SHORT).await;
        server.host().ask(Ask::Run(Job::BeginData), REMOVE).await?;
    }
    server.host().ask(Ask::Run(Job::EndData), SHORT).await?;
    Ok(())
}

/// A server reads no newer data than it knows, and other series' only in part: found out before hours of copying.
pub(super) async fn check_version(config: &Config, server: &TemporaryServer, theirs: &str) -> anyhow::Result<()> {
    let engine = server.engine().kind();
    let tool = match engine {
        EngineKind::Postgres => Tool::PgControldata,
        EngineKind::Mysql => Tool::Mysqld,
        EngineKind::Mariadb => Tool::Mariadbd,
    };
    let job = Job::Tool {
        tool,
        args: vec!["--version".to_owned()],
        env: Vec::new(),
        secrets: Vec::new(),
        stdout: None,
        stdin: None,
        timeout_ms: 20_000,
    };
    let said = match server.host().ask(Ask::Run(job), SHORT).await? {
        Done::JobDone { code: 0, tail } => tail,
        other => bail!("the server binary reports no version: {other:?}"),
    };
    compare_versions(config, &said, theirs)
}

/// The same for a dry run, which starts no supervisor.
pub(super) fn check_program(config: &Config, theirs: &str) -> anyhow::Result<()> {
    let found = config.supervisor.as_ref().and_then(|supervisor| Some((supervisor, supervisor.command.first()?)));
    let (supervisor, program) =
        found.with_context(|| Reason::ConfigInvalid.tag("`supervisor.command` is needed, for example [mysqld]"))?;
    let said =
        crate::server_version::ask_version(supervisor, program).map_err(|why| anyhow::anyhow!("{program} --version: {why}"))?;
    compare_versions(config, &said, theirs)
}

fn compare_versions(config: &Config, said: &str, theirs: &str) -> anyhow::Result<()> {
    let engine = config.engine;
    let (Some(ours), Some(backed_up)) = (Version::of(said), Version::of(theirs)) else { return Ok(()) };
    if engine == EngineKind::Postgres && crate::postgres_binaries::is_carried(config, &backed_up.0.to_string()) {
        return Ok(());
    }
    ensure!(
        !ours.outruns(backed_up, engine) && !backed_up.outruns(ours, engine),
        Reason::VersionMismatch.tag(format!(
            "the backup is from {engine} {}, but the server here is {}: install the backup's major version, restore, then \
             upgrade",
            backed_up.shown(engine),
            ours.shown(engine)
        ))
    );
    Ok(())
}

/// What lies in an agent's directory before it belongs to a cluster.
const BEFORE: [&str; 6] = ["lost+found", "namespace", "founding", "archive.lock", "backup.json", "exchange"];

fn is_unused(dir: &Path) -> anyhow::Result<bool> {
    holds_only(dir, &BEFORE)
}

fn is_empty(dir: &Path) -> anyhow::Result<bool> {
    holds_only(dir, &[])
}

fn holds_only(dir: &Path, names: &[&str]) -> anyhow::Result<bool> {
    let is_named = |name: std::ffi::OsString| name.to_str().is_some_and(|name| names.contains(&name));
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.all(|entry| entry.is_ok_and(|entry| is_named(entry.file_name())))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", dir.display())),
    }
}
