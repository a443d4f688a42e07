//! The target directory of a restore. It is checked before anything is copied, and emptied if the restore fails.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use regent_archive::{Damage, Log, Unreplayable};
use regent_core::versions::Version;
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::Secret;
use regent_engine::temporary::Handover;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Job, Rpc, RpcReply, Tool};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::logins::Accounts;
use super::plan::RestorePlan;
use super::replay::{self, OnInterrupt, Replay, Restored};
use super::rollback::{RollbackData, remove};
use super::tablespace_mapping::Mapping;
use super::unreplayable::ReplayStopped;
use super::{Args, drill, rollback, tablespace_mapping};
use crate::backup::stream::fixups;
use crate::free_space::SpaceBudget;
use crate::progress::ProgressReport;
use crate::server_cache::ReplaySizing;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough to delete a whole database.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Bytes that the replay itself writes.
const HEADROOM: u64 = 256 << 20;

/// A data directory that can take a restore.
pub(super) struct TargetDir {
    data_dir: PathBuf,
    log_dir: PathBuf,
    /// Set for an in-place restore.
    rollback: Option<RollbackData>,
    /// Set if a live database runs alongside the restore.
    budget: Option<SpaceBudget>,
    accounts: Accounts,
    disable_events: bool,
    tablespace_mappings: Vec<Mapping>,
}

/// Checks the preconditions of a restore, before anything is changed.
///
/// # Errors
/// The member is not a bootstrap member or already belongs to a cluster, the data directory is not empty, or space is short.
pub(super) async fn check(config: &Config, plan: &RestorePlan, args: &Args) -> anyhow::Result<TargetDir> {
    let database = config
        .database
        .as_ref()
        .with_context(|| Reason::WrongMember.tag("a witness has no database: restore on another member"))?;
    ensure!(
        config.is_bootstrap_member(),
        Reason::WrongMember.tag(format!(
            "{} is not listed in `members`: restore on a member that is, and the others clone from it",
            config.member.name
        ))
    );
    let data = database.data_dir.clone();
    let rollback_data = if args.in_place {
        rollback::check_all_stopped(config).await?;
        Some(RollbackData::for_new_restore(config)?)
    } else {
        let (directory, data) = (&config.directory, data.display());
        let remedy = "--in-place sets the existing data aside";
        ensure!(
            is_unused(directory)?,
            Reason::AlreadyBootstrapped
                .tag(format!("this member belongs to a cluster ({} is not empty): {remedy}", directory.display()))
        );
        // A data directory that an interrupted restore or first start left unfinished counts as empty.
        let unfinished = with_suffix(&database.data_dir, ".unfinished").exists();
        ensure!(
            is_empty(&database.data_dir)? || unfinished,
            Reason::DataDirectoryNotEmpty.tag(format!("{data} is not empty: {remedy}"))
        );
        None
    };
    check_space(&SpaceBudget::of(&data, &[])?, plan)?;
    let (hold_events, mappings) = (args.hold_events, args.tablespace_mapping.clone());
    ensure!(mappings.is_empty() || config.engine == EngineKind::Postgres, "--tablespace-mapping is for PostgreSQL only");
    tablespace_mapping::check(&mappings)?;
    Ok(TargetDir {
        log_dir: with_suffix(&data, ".log"),
        data_dir: data,
        rollback: rollback_data,
        budget: None,
        accounts: Accounts::AsRestored,
        disable_events: hold_events,
        tablespace_mappings: mappings,
    })
}

pub(super) fn check_space(budget: &SpaceBudget, plan: &RestorePlan) -> anyhow::Result<()> {
    budget.require(plan.base.manifest.bytes + plan.log_bytes() + HEADROOM)
}

impl TargetDir {
    /// A scratch directory that is restored into while the member's own database keeps serving.
    pub(super) fn scratch(data: &Path, budget: SpaceBudget) -> Self {
        Self {
            data_dir: data.to_owned(),
            log_dir: with_suffix(data, ".log"),
            rollback: None,
            budget: Some(budget),
            accounts: Accounts::AsRestored,
            disable_events: false,
            tablespace_mappings: Vec::new(),
        }
    }

    /// For data that will replace those of this running member.
    pub(super) fn replacing(self, config: &Config, disable_events: bool) -> Self {
        Self { accounts: Accounts::Live(Box::new(config.clone())), disable_events, ..self }
    }

    pub(super) fn with_accounts(self, accounts: Accounts) -> Self {
        Self { accounts, ..self }
    }

    /// Restores the backup, and leaves the server stopped. After a failure the data directory is empty.
    pub(super) async fn restore(
        self,
        config: &Config,
        me: MemberId,
        plan: &RestorePlan,
        password: &Secret,
    ) -> anyhow::Result<Restored> {
        let config = &self.with_replay_cache(config, plan)?;
        let server = TemporaryServer::open(config, me, &self.data_dir, "r").await?;
        check_version(config, &server, &plan.base.manifest.server_version).await?;
        if let Some(ops) = server.engine().temporary_server_ops() {
            ops.place(server.host(), true).await?;
        }
        remove(&self.log_dir)?;
        if let Some(rollback_data) = &self.rollback {
            rollback_data.set_aside()?;
        }
        let cleared = server.host().call_supervisor(Rpc::Run(Job::BeginData), REMOVE_TIMEOUT).await;
        let restored = match cleared {
            Ok(_) => self.download_and_replay(config, &server, plan, password).await,
            Err(error) => Err(error.into()),
        };
        let restored =
            restored.and_then(|done| self.rollback.iter().try_for_each(RollbackData::keep_member_files).map(|()| done));
        let removed = remove(&self.log_dir);
        let finalized = finalize(&server, restored.is_ok()).await;
        let closed = server.close().await;
        // Roll back even if the cleanup failed, so that the member gets its database back.
        if let (Err(error), Some(rollback_data)) = (&restored, &self.rollback) {
            rollback_data
                .roll_back()
                .with_context(|| format!("{error:#}; the automatic rollback failed too: retry it with --undo"))?;
        }
        let outcome = restored?;
        finalized?;
        closed?;
        removed.map(|()| outcome)
    }

    fn with_replay_cache(&self, config: &Config, plan: &RestorePlan) -> anyhow::Result<Config> {
        let bytes = plan.base.manifest.bytes + plan.log_bytes();
        let budget = self.budget.clone().map_or_else(|| SpaceBudget::of(&self.data_dir, &[]), Ok)?;
        let has_live_server = self.budget.is_some() && !config.witness;
        let sizing = ReplaySizing { has_live_server, bytes, spare_bytes: budget.remaining_after(bytes + HEADROOM) };
        Ok(if self.budget.is_some() { sizing.configure(config) } else { sizing.configure_offline(config) })
    }

    async fn download_and_replay(
        &self,
        config: &Config,
        server: &TemporaryServer,
        plan: &RestorePlan,
        password: &Secret,
    ) -> anyhow::Result<Restored> {
        let started = Instant::now();
        let (log, handover) = record_error(config, plan, started, self.download(plan).await).await?;
        let download = started.elapsed();
        crate::backup::keyring::install(config, &self.data_dir)?;
        tablespace_mapping::check_old_locations(&self.data_dir, &self.tablespace_mappings)?;
        if let Some(ops) = server.engine().temporary_server_ops() {
            if plan.base.manifest.streamed && config.engine == EngineKind::Mariadb {
                let prepared = self.guard_free_space(async { Ok(ops.prepare_streamed(server.host()).await?) });
                record_error(config, plan, started, prepared.await).await?;
                fixups::remove_dropped_databases(&self.data_dir)?;
            }
            ops.place(server.host(), false).await?;
        }
        let handover = Handover {
            hold_events: self.disable_events,
            invalid_in_base: Some(plan.base.manifest.invalid_databases.clone()),
            ..handover
        };
        let replay = Replay {
            base: &plan.recovery_plan.position,
            log: &log,
            on_interrupt: OnInterrupt::Restart,
            password,
            will_serve: self.budget.is_none() || matches!(self.accounts, Accounts::Live(_)),
            accounts: &self.accounts,
            above_timeline: plan.max_reserved_timeline,
            skippable: &plan.skippable,
            handover: &handover,
        };
        let mut restored = record_error(config, plan, started, self.guard_free_space(Box::pin(replay.run(server))).await).await?;
        for replayed in plan.unreplayable.iter().filter(|record| restored.skipped.is_empty() && record.is_in(&restored.position))
        {
            // This may fail, because access may be read-only.
            let _disproved = plan.history.forget_unreplayable(replayed).await;
        }
        restored.notes.extend(tablespace_mapping::apply(config, &self.data_dir, &self.tablespace_mappings)?);
        Ok(Restored { download, ..restored })
    }

    /// Puts the base backup and the log where the server reads them.
    async fn download(&self, plan: &RestorePlan) -> anyhow::Result<(Log, Handover)> {
        let RestorePlan { history, recovery_plan: recovery, .. } = plan;
        let report = ProgressReport::new("downloading the backup");
        let notify = |progress| report.update(progress);
        let fetched = async { history.fetch_base(&recovery.base, &self.data_dir, &notify).await.map_err(anyhow::Error::from) };
        let manifest = self.guard_free_space(Box::pin(fetched)).await?;
        report.done(&format!("{} MiB", manifest.bytes >> 20));
        let report = ProgressReport::new("downloading the WAL or binlog");
        let notify = |progress| report.update(progress);
        let fetched = async {
            history.fetch_log_after(&self.data_dir, recovery, &self.log_dir, &notify).await.map_err(anyhow::Error::from)
        };
        let mut log = self.guard_free_space(Box::pin(fetched)).await?;
        report.done(&format!("files: {}", log.files.len()));
        if manifest.streamed {
            let data = self.data_dir.clone();
            tokio::task::spawn_blocking(move || fixups::apply(&data)).await??;
            // Drop the downloaded WAL: a segment truncated before the backup's end must not replace the segment in the backup.
            if manifest.engine == EngineKind::Postgres && log.reaches == manifest.position {
                log.files.clear();
            }
        }
        let handover = replay::install_log(&log, &self.data_dir).await?;
        Ok((log, handover))
    }

    /// Cancels `work` if a live database on the same volume runs low on space.
    async fn guard_free_space<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        match &self.budget {
            Some(budget) => budget.guard(work).await,
            None => work.await,
        }
    }
}

/// Records a failure in the repository, so that the backup no longer counts as restorable.
async fn record_error<T>(config: &Config, plan: &RestorePlan, started: Instant, result: anyhow::Result<T>) -> anyhow::Result<T> {
    let Err(error) = &result else { return result };
    if let Some(ReplayStopped { failed, follows_skip, .. }) = error.downcast_ref() {
        let record = Unreplayable::new(failed.id.clone(), config.member.name.clone(), failed.error.clone());
        if !follows_skip && let Err(error) = plan.history.record_unreplayable(&record).await {
            tracing::warn!(%error, "The backup status will not show this transaction");
        }
        return result;
    }
    match damage_in(error).filter(Damage::is_data) {
        // The restore continues with another backup. Recording may fail, because access may be read-only.
        Some(damage) => _ = plan.history.record_damage(&damage).await,
        // Do not record an invalid request, which says nothing about the backups.
        None if matches!(error.downcast_ref(), Some(regent_archive::Error::Invalid(_))) => {}
        None => drill::record_failure(&plan.history, drill::drill_record(config, plan, started.elapsed()), error).await,
    }
    result
}

/// The object of the repository that caused the error.
pub(super) fn damage_in(error: &anyhow::Error) -> Option<Damage> {
    Damage::from_error(error.downcast_ref()?)
}

/// Marks the data directory as finished. After a failure it is emptied first, to free the space.
async fn finalize(server: &TemporaryServer, succeeded: bool) -> anyhow::Result<()> {
    if !succeeded {
        let _killed = server.host().call_supervisor(Rpc::Kill, REQUEST_TIMEOUT).await;
        server.host().call_supervisor(Rpc::Run(Job::BeginData), REMOVE_TIMEOUT).await?;
    }
    server.host().call_supervisor(Rpc::Run(Job::EndData), REQUEST_TIMEOUT).await?;
    Ok(())
}

/// Checks, before hours of copying, that the server has the backup's major version. No other version can fully read the data.
pub(super) async fn check_version(config: &Config, server: &TemporaryServer, backup_version: &str) -> anyhow::Result<()> {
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
    let output = match server.host().call_supervisor(Rpc::Run(job), REQUEST_TIMEOUT).await? {
        RpcReply::JobDone { code: 0, tail } => tail,
        other => bail!("the server binary reports no version: {other:?}"),
    };
    compare_versions(config, &output, backup_version)
}

/// Like [`check_version`], but runs the binary directly, because a dry run starts no supervisor.
pub(super) fn check_binary_version(config: &Config, backup_version: &str) -> anyhow::Result<()> {
    let found = config.supervisor.as_ref().and_then(|supervisor| Some((supervisor, supervisor.command.first()?)));
    let (supervisor, binary) =
        found.with_context(|| Reason::ConfigInvalid.tag("`supervisor.command` is needed, for example [mysqld]"))?;
    let output = crate::server_version::version_output(supervisor, binary)
        .map_err(|error| anyhow::anyhow!("{binary} --version: {error}"))?;
    compare_versions(config, &output, backup_version)
}

fn compare_versions(config: &Config, output: &str, backup_version: &str) -> anyhow::Result<()> {
    let engine = config.engine;
    let (Some(local), Some(backed_up)) = (Version::of(output), Version::of(backup_version)) else { return Ok(()) };
    if engine == EngineKind::Postgres && crate::postgres_binaries::has_old_binaries(config, &backed_up.0.to_string()) {
        return Ok(());
    }
    ensure!(
        !local.is_newer_major(backed_up, engine) && !backed_up.is_newer_major(local, engine),
        Reason::VersionMismatch.tag(format!(
            "the backup is from {engine} {}, but the server here is {}: install the backup's major version, restore, then \
             upgrade",
            backed_up.display(engine),
            local.display(engine)
        ))
    );
    Ok(())
}

/// Entries that an agent's directory may have before it belongs to a cluster.
const PRE_CLUSTER_FILES: [&str; 6] = ["lost+found", "namespace", "founding", "archive.lock", "backup.json", "exchange"];

fn is_unused(dir: &Path) -> anyhow::Result<bool> {
    holds_only(dir, &PRE_CLUSTER_FILES)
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
