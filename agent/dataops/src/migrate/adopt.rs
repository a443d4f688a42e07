//! `regent adopt`: in-place migration of an existing server to a new cluster.
//!
//! The command first inspects the running server with read-only queries and reports all blockers. A dry run ends there. It then
//! stops the server cleanly, renames its data directory into place, and creates Regent's accounts on a temporary server. When
//! `regent run` starts the cluster, this member becomes primary and the others clone it.
//!
//! Each step is journaled before it starts and is idempotent. `--undo` rolls back from any step. After a failure, a
//! server with a systemd unit is put back and started at once.

mod data_dir;
mod inspection_server;
mod journal;
mod mounted_config;
mod mounts;
mod old_server;
mod paths;
mod pod;
mod replica;
mod report;
mod rules;
mod trial;
mod undo;

use std::io::Write as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, anyhow, bail, ensure};
use data_dir::DataDirFacts;
use futures_util::FutureExt as _;
use journal::{Journal, Step};
use old_server::OldServer;
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::Finding;
use regent_node::config::source::ConfigSource;
use regent_node::config::{Config, Database};
use regent_node::server::temporary::TemporaryServer;
use regent_sys::fs;
use report::Report;

// An alias for the name that `overridden_settings` had in an earlier release.
pub use self::overridden_settings as overruled;
use crate::server_version;
use crate::server_version::TransferMethod;

// Arguments of `regent adopt`.
#[derive(Clone, clap::Args)]
pub struct AdoptArgs {
    #[command(flatten)]
    source: ConfigSource,
    /// Adopt this data directory. Omit it if the data is already in `database.data_dir`.
    #[arg(long, value_name = "DIR")]
    from: Option<PathBuf>,
    /// Report all blockers, what Regent will manage and what is migrated, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Roll back to the original server and data directory. Possible until another member has been primary.
    #[arg(long, conflicts_with_all = ["dry_run", "from", "stop", "stop_unit"])]
    undo: bool,
    /// Stop a replica of the adopted server on this host and set its data aside. This member then clones the primary.
    #[arg(long, conflicts_with_all = ["undo", "json"])]
    set_aside: bool,
    /// Confirm that no other member was ever primary and that all are stopped. Needed for --undo once the cluster has served.
    #[arg(long, requires = "undo")]
    only_primary: bool,
    /// Stop the existing server through this systemd unit, and disable the unit.
    #[arg(long, value_name = "NAME")]
    stop_unit: Option<String>,
    /// Stop the existing server with a signal. Use this if it has no systemd unit.
    #[arg(long, conflicts_with = "stop_unit")]
    stop: bool,
    /// Log in with this account, which must be able to read everything. By default the server must authenticate the operating
    /// system user.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    login: Option<String>,
    /// Read the password for --login from this file.
    #[arg(long, value_name = "FILE", requires = "login")]
    password_file: Option<PathBuf>,
    /// Print the findings as JSON.
    #[arg(long)]
    json: bool,
}

pub fn run(args: &AdoptArgs) -> anyhow::Result<()> {
    if args.source.is_pod() {
        return pod::run(args);
    }
    let config = args.source.load_unmerged()?;
    let me = config.configured_id().unwrap_or(MemberId(1));
    let Some(database) = config.database.clone() else {
        bail!(Reason::WrongMember.tag("a witness has no database: adopt on a member that has one"))
    };
    let existing = Journal::read(&config.directory)?;
    if args.set_aside {
        ensure!(
            existing.is_none(),
            Reason::OperationPending.tag("an adoption is in progress here: repeat it without --set-aside, or --undo it")
        );
        return replica::set_aside(args, &config, &database);
    }
    if args.undo {
        let journal =
            existing.with_context(|| Reason::NoRollbackData.tag("nothing was adopted here: there is nothing to undo"))?;
        return block_on(undo::run(args, config, me, journal));
    }
    let journal = match existing {
        Some(journal) if args.dry_run => {
            bail!(Reason::OperationPending.tag(format!(
                "an adoption of {} is in progress here ({}): repeat it without --dry-run, or --undo it",
                journal.from.display(),
                journal.step
            )))
        }
        Some(journal) if journal.is_old_server_running() && journal.step > Step::Inspected => {
            bail!(Reason::StillRunning.tag(format!(
                "the old server was restarted on {}: roll back with --undo, and adopt again",
                journal.from.display()
            )))
        }
        // Inspect again, or changes made since the first inspection would be adopted unchecked.
        Some(journal) if journal.is_old_server_running() && Journal::is_stale(&config.directory) => {
            let Journal { from, unit, .. } = journal;
            inspect(&AdoptArgs { from: Some(from), stop: unit.is_none(), stop_unit: unit, ..args.clone() }, &config, &database)?
        }
        Some(journal) => Some(journal),
        None => inspect(args, &config, &database)?,
    };
    let Some(journal) = journal else { return Ok(()) };
    let unit = journal.unit.clone();
    match (block_on(resume(args, config.clone(), me, journal)), unit) {
        (Err(error), Some(unit)) => Err(error.context(match block_on(undo::restart_old_server(config, me, &unit)) {
            Ok(()) => format!("the adoption is undone, and {unit} runs again"),
            Err(also) => format!("{unit} is down ({also:#}): run `regent adopt {} --undo`, and start it", args.source),
        })),
        (result, _) => result,
    }
}

/// Parameters that the user had set and that Regent has managed since the adoption.
pub fn overridden_settings(config: &Config) -> Vec<String> {
    Journal::read(&config.directory)
        .ok()
        .flatten()
        .map(|journal| journal.source_profile.taken.into_keys().collect())
        .unwrap_or_default()
}

/// Runs on this thread, because a temporary server's supervisor exits with the thread that started it.
fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work.boxed_local())
}

/// Inspects the old server, prints the report and starts the journal. Returns `None` for a dry run.
fn inspect(args: &AdoptArgs, config: &Config, database: &Database) -> anyhow::Result<Option<Journal>> {
    let from = args.from.clone().unwrap_or_else(|| database.data_dir.clone());
    let from =
        fs::canonicalize(&from).with_context(|| format!("{}: specify the old data directory with --from", from.display()))?;
    let facts = DataDirFacts::inspect(config, database, &from)?;
    let mut findings = facts.check();
    findings.extend(mounts::check_overlayfs(&from).filter(|_| from != database.data_dir));
    let server = old_server::find(&from);
    let mut old = match &server {
        // A server of another engine cannot be queried.
        Some(server) if facts.matches_engine() => {
            server.inspect(config.engine, args.login.as_deref(), args.password_file.as_deref())?
        }
        _ => regent_engine::PreflightReport::default(),
    };
    findings.extend(old.findings.clone());
    findings.extend(server.as_ref().filter(|_| !args.source.is_pod()).and_then(|_| trial::check(config, &from, &old.heritage)));
    findings.extend(paths::follow_move(&mut old.heritage.settings, &from, &database.data_dir));
    findings.extend(server.as_ref().and_then(|server| server.check_security_profile(&database.data_dir)));
    findings.extend(server_version::compare(config, &old.heritage, TransferMethod::InPlace));
    findings.extend(data_dir::check_settings_file(database, &old.heritage));
    let (client_auth, found) = rules::import(config, database, old.heritage.rules.as_ref(), args.source.is_pod());
    findings.extend(found);
    // Find startup problems while the old server still runs. In a pod, only the agent can read the certificates.
    let checked = if args.source.is_pod() { regent_node::setup::check_engine(config) } else { regent_node::setup::check(config) };
    findings.extend(checked.err().map(|error| Finding::blocker(format!("{error:#}"), "")));
    if server.is_none() && facts.matches_engine() {
        findings.push(Finding::blocker(
            format!("no server runs on {}, so the data cannot be inspected", from.display()),
            "start it as usual, then adopt: this command shuts it down cleanly",
        ));
    }
    findings.extend(server.as_ref().and_then(|server| check_stop_flags(args, server)));
    findings.sort_by_key(|finding| !finding.refuses);
    let report = Report::new(config.engine, &facts, server.as_ref(), &old, &findings).with_rules(client_auth.rules.as_deref());
    report.print(args.json)?;
    let refused = findings.iter().filter(|finding| finding.refuses).count();
    if refused > 0 && args.source.is_pod() {
        // List all blockers in the error, because the pod's status and Event show only the last line of output.
        let all: Vec<String> = findings.iter().filter(|finding| finding.refuses).map(ToString::to_string).collect();
        bail!(
            Reason::SourceNotEligible
                .tag(format!("the database on this volume cannot be adopted; nothing was changed: {}", all.join(". ")))
        );
    }
    ensure!(
        refused == 0,
        Reason::SourceNotEligible.tag(format!("the adoption is blocked by {refused} of these findings; nothing was changed"))
    );
    let mut journal = Journal::new(config, from, database.data_dir.clone(), old.heritage, args.stop_unit.clone());
    // The configuration files are saved after the server has stopped. Read them now too, so that an unreadable file fails the
    // adoption while the server still runs.
    journal.save_config_files(config.engine)?;
    if args.dry_run {
        return Ok(None);
    }
    journal.client_auth = client_auth;
    journal.write(&config.directory)?;
    Ok(Some(journal))
}

/// Checks that the user passed `--stop` or `--stop-unit`. If the server has a systemd unit, `--stop-unit` must name it, or the
/// unit would restart the server. In a dry run, the finding is at most a warning.
fn check_stop_flags(args: &AdoptArgs, server: &OldServer) -> Option<Finding> {
    let may_stop = args.stop || args.stop_unit.is_some();
    match &server.unit {
        Some(unit) if args.stop_unit.as_ref() != Some(unit) => {
            let problem = format!("the old server belongs to the unit {unit}, which would start it again");
            let remedy = format!("let the adoption stop and disable it: --stop-unit {unit}");
            Some(if args.dry_run { Finding::warning(problem, remedy) } else { Finding::blocker(problem, remedy) })
        }
        None if !may_stop && !args.dry_run => Some(Finding::blocker(
            "the old server is running",
            "let the adoption stop it: --stop, or --stop-unit NAME if systemd manages it",
        )),
        _ => None,
    }
}

/// Runs the remaining steps of the journal.
async fn resume(args: &AdoptArgs, mut config: Config, me: MemberId, mut journal: Journal) -> anyhow::Result<()> {
    let (directory, started) = (config.directory.clone(), Instant::now());
    let hint = match (args.source.is_pod(), &journal.unit) {
        (true, _) => "this pod retries; to roll back, set the annotation regent.dev/existing-data: return".to_owned(),
        (false, Some(_)) => "the adoption did not complete".to_owned(),
        (false, None) => format!("repeat `regent adopt {}`, or add --undo to roll back", args.source),
    };
    if journal.step == Step::Adopted {
        println!(
            "{} is already adopted: start the units regent-supervisor and regent-agent, or `regent run {}`",
            journal.to.display(),
            args.source
        );
        return Ok(());
    }
    if journal.step == Step::Inspected {
        stop_old_server(&journal, config.engine).with_context(|| hint.clone())?;
        if config.engine == EngineKind::Mariadb {
            // Read the GTIDs again, because clients may have written since the inspection.
            journal.source_profile.gtid_state = data_dir::last_gtids(&journal.from, &journal.source_profile.log_index)
                .unwrap_or(journal.source_profile.gtid_state);
        }
        journal.save_config_files(config.engine)?;
        journal.advance(Step::Stopped, &directory)?;
    }
    if journal.step == Step::Stopped {
        write_settings(&config, &journal)?;
        if args.source.is_pod() {
            pod::remove_notice(&journal.from)?;
        }
        move_data(&journal.from, &journal.to).with_context(|| hint.clone())?;
        if args.source.is_pod() {
            pod::write_notice(&journal.from)?;
        }
        journal.advance(Step::Moved, &directory)?;
    }
    config.merge_settings_file().map_err(|message| anyhow!(message))?;
    println!("creating Regent's accounts on an isolated server …");
    let members: Vec<MemberId> =
        config.members.iter().filter(|member| !member.witness).map(|member| MemberId(member.id)).chain([me]).collect();
    journal.advance(Step::CreatingAccounts, &directory)?;
    // From this step on, a rollback restores the saved files.
    if journal.saved_files.contains_key(journal::PERSISTED_FILE) {
        fs::if_exists(fs::remove_file(journal.to.join(journal::PERSISTED_FILE))).context(journal::PERSISTED_FILE)?;
    }
    let setup = async {
        let server = TemporaryServer::open(&config, me, &journal.to, "adopt").await?.on_original_data();
        server.engine().adopt(server.host(), &members, &journal.source_profile).await?;
        server.close().await?;
        anyhow::Ok(())
    };
    let place = if journal.unit.is_some() { String::new() } else { format!("the data are intact in {}; ", journal.to.display()) };
    setup.await.with_context(|| place + &hint)?;
    journal.advance(Step::Adopted, &directory)?;
    if !args.source.is_pod() {
        report::print_next_steps(&args.source, &config, &journal, started.elapsed());
    }
    Ok(())
}

fn stop_old_server(journal: &Journal, engine: EngineKind) -> anyhow::Result<()> {
    if let Some(server) = old_server::find(&journal.from) {
        println!("stopping the old server …");
        server.stop(engine, journal.unit.as_deref())?;
    }
    if let Some(server) = old_server::find(&journal.from) {
        bail!(
            Reason::StillRunning
                .tag(format!("the old server was restarted (process {}): disable whatever starts it", server.pid))
        );
    }
    match data_dir::unclean_shutdown(&journal.from, engine, &journal.source_profile.log_index) {
        Some(reason) => bail!("{reason}: start the old server again, and shut it down cleanly"),
        None => Ok(()),
    }
}

/// Writes the imported parameters and client authentication rules. All members use the same files.
fn write_settings(config: &Config, journal: &Journal) -> anyhow::Result<()> {
    let Some(database) = &config.database else { return Ok(()) };
    journal.client_auth.write(database)?;
    let Some(file) = &database.server_settings_file else { return Ok(()) };
    let mut text = "# Written by `regent adopt`: the old server's database parameters. The same on all members.\n".to_owned();
    for (name, value) in &journal.source_profile.settings {
        text += &format!("{name}: {}\n", serde_json::to_string(value)?);
    }
    if journal.source_profile.settings.is_empty() {
        text += "{}\n";
    }
    let mut out = fs::create(file).with_context(|| format!("cannot write {}", file.display()))?;
    out.write_all(text.as_bytes()).and_then(|()| out.sync_all()).with_context(|| format!("cannot write {}", file.display()))
}

/// Moves the data directory by renaming it or its entries. Copies nothing. Idempotent.
fn move_data(from: &Path, to: &Path) -> anyhow::Result<()> {
    if from == to || (!from.exists() && to.exists()) {
        return Ok(());
    }
    if to.starts_with(from) || from.starts_with(to) {
        return data_dir::move_contents(from, to);
    }
    let parent = to.parent().context("the data directory has no parent")?;
    if !parent.exists() {
        let owner = fs::metadata(from)?;
        fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        fs::chown(parent, Some(owner.uid()), Some(owner.gid()))?;
    }
    fs::rename(from, to).with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))?;
    for dir in [Some(parent), from.parent()].into_iter().flatten() {
        fs::open(dir)?.sync_all()?;
    }
    Ok(())
}
