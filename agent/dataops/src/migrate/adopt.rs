//! `regent adopt`: in-place migration of an existing server to a new cluster.
//!
//! The command first inspects the running server with read-only queries and reports all blockers. A dry run ends there. It then
//! stops the server cleanly, renames its data directory into place, and creates Regent's accounts on a temporary server. When
//! `regent run` starts the cluster, this member becomes primary and the others clone it.
//!
//! Each step is journaled before it starts and is idempotent. `--undo` rolls back from any step.

mod data_dir;
mod journal;
mod mounted;
mod mounts;
mod old_server;
mod pod;
mod replica;
mod report;
mod restart_source;
mod rules;
mod undo;

use std::io::Write as _;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, anyhow, bail, ensure};
use data_dir::DataDirFacts;
use journal::{Journal, Step};
use old_server::OldServer;
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::Finding;
use regent_node::config::source::Source;
use regent_node::config::{Config, Database};
use regent_node::server::temporary::TemporaryServer;
use regent_sys::fs;
use report::Report;

use crate::server_version;
use crate::server_version::TransferMethod;

// Arguments of `regent adopt`.
#[derive(Clone, clap::Args)]
pub struct AdoptArgs {
    #[command(flatten)]
    source: Source,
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

/// Runs the command.
pub fn run(args: &AdoptArgs) -> anyhow::Result<()> {
    if args.source.is_pod() {
        return pod::run(args);
    }
    let config = args.source.load_alone()?;
    let me = config.written_id().unwrap_or(MemberId(1));
    let Some(database) = config.database.clone() else {
        bail!(Reason::WrongMember.tag("a witness has no database: adopt on a member that has one"))
    };
    let begun = Journal::read(&config.directory)?;
    if args.set_aside {
        ensure!(
            begun.is_none(),
            Reason::OperationPending.tag("an adoption is in progress here: repeat it without --set-aside, or --undo it")
        );
        return replica::set_aside(args, &config, &database);
    }
    if args.undo {
        let journal = begun.with_context(|| Reason::NoRollbackData.tag("nothing was adopted here: there is nothing to undo"))?;
        return in_runtime(undo::run(args, config, me, journal));
    }
    let journal = match begun {
        Some(journal) if args.dry_run => {
            bail!(Reason::OperationPending.tag(format!(
                "an adoption of {} is in progress here ({}): repeat it without --dry-run, or --undo it",
                journal.from.display(),
                journal.step
            )))
        }
        Some(journal) if journal.runs_again() && journal.step > Step::Begun => {
            bail!(Reason::StillRunning.tag(format!(
                "the old server was restarted on {}: roll back with --undo, and adopt again",
                journal.from.display()
            )))
        }
        // Whatever has come into the data since would be taken unseen.
        Some(journal) if journal.runs_again() && Journal::is_stale(&config.directory) => {
            let Journal { from, unit, .. } = journal;
            examine(&AdoptArgs { from: Some(from), stop: unit.is_none(), stop_unit: unit, ..args.clone() }, &config, &database)?
        }
        Some(journal) => Some(journal),
        None => examine(args, &config, &database)?,
    };
    journal.map_or(Ok(()), |journal| in_runtime(go_on(args, config, me, journal)))
}

/// Settings that people had and that are Regent's own since the adoption.
pub fn overruled(config: &Config) -> Vec<String> {
    Journal::read(&config.directory).ok().flatten().map(|journal| journal.old.taken.into_keys().collect()).unwrap_or_default()
}

/// The supervisor of a private server is bound to the thread that starts it: this one.
fn in_runtime<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

/// Asks the old server, and tells what was found out. `None`: that was all.
fn examine(args: &AdoptArgs, config: &Config, database: &Database) -> anyhow::Result<Option<Journal>> {
    let from = args.from.clone().unwrap_or_else(|| database.data_dir.clone());
    let from =
        fs::canonicalize(&from).with_context(|| format!("{}: specify the old data directory with --from", from.display()))?;
    let place = DataDirFacts::look(config, database, &from)?;
    let mut findings = place.judge();
    findings.extend(mounts::image_layer(&from).filter(|_| from != database.data_dir));
    let server = old_server::find(&from);
    let old = match &server {
        // What holds for the directory alone may keep its server from being understood at all.
        Some(server) if place.is_of_engine() => {
            server.ask(config.engine, args.login.as_deref(), args.password_file.as_deref())?
        }
        _ => regent_engine::Examined::default(),
    };
    findings.extend(old.findings.clone());
    findings.extend(server.as_ref().and_then(|server| server.confinement(&database.data_dir)));
    findings.extend(server_version::compare(config, &old.heritage, TransferMethod::Files));
    findings.extend(data_dir::settings_file(database, &old.heritage));
    let (doors, found) = rules::take(config, database, old.heritage.rules.as_ref(), args.source.is_pod());
    findings.extend(found);
    // What would keep the member from starting shows while the old server still runs.
    // In a pod the certificates are the agent's alone.
    let checked = if args.source.is_pod() { regent_node::setup::check_engine(config) } else { regent_node::setup::check(config) };
    findings.extend(checked.err().map(|error| Finding::refuse(format!("{error:#}"), "")));
    if server.is_none() && place.is_of_engine() {
        findings.push(Finding::refuse(
            format!("no server runs on {}, so the data cannot be inspected", from.display()),
            "start it as usual, then adopt: this command shuts it down cleanly",
        ));
    }
    findings.extend(server.as_ref().and_then(|server| how_to_stop(args, server)));
    findings.sort_by_key(|finding| !finding.refuses);
    let report = Report::new(config.engine, &place, server.as_ref(), &old, &findings).with_rules(doors.rules.as_deref());
    report.print(args.json)?;
    let refused = findings.iter().filter(|finding| finding.refuses).count();
    if refused > 0 && args.source.is_pod() {
        // The last line is what the pod's status shows, and its Event.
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
    // They are read again after the stop, which is too late to find one unreadable.
    journal.keep_files(config.engine)?;
    if args.dry_run {
        return Ok(None);
    }
    journal.doors = doors;
    journal.write(&config.directory)?;
    Ok(Some(journal))
}

/// Whoever starts the server again by itself must be told not to. Matters once it is really stopped only.
fn how_to_stop(args: &AdoptArgs, server: &OldServer) -> Option<Finding> {
    let told = args.stop || args.stop_unit.is_some();
    match &server.unit {
        Some(unit) if args.stop_unit.as_ref() != Some(unit) => {
            let what = format!("the old server belongs to the unit {unit}, which would start it again");
            let remedy = format!("let the adoption stop and disable it: --stop-unit {unit}");
            Some(if args.dry_run { Finding::tell(what, remedy) } else { Finding::refuse(what, remedy) })
        }
        None if !told && !args.dry_run => Some(Finding::refuse(
            "the old server is running",
            "let the adoption stop it: --stop, or --stop-unit NAME if systemd manages it",
        )),
        _ => None,
    }
}

/// From wherever the journal is to the end.
async fn go_on(args: &AdoptArgs, mut config: Config, me: MemberId, mut journal: Journal) -> anyhow::Result<()> {
    let (directory, begun) = (config.directory.clone(), Instant::now());
    let again = match args.source.is_pod() {
        true => "this pod retries; to roll back, set the annotation regent.dev/existing-data: return".to_owned(),
        false => format!("repeat `regent adopt {}`, or add --undo to roll back", args.source),
    };
    if journal.step == Step::Adopted {
        println!(
            "{} is already adopted: start the units regent-supervisor and regent-agent, or `regent run {}`",
            journal.to.display(),
            args.source
        );
        return Ok(());
    }
    if journal.step == Step::Begun {
        stop_old(&journal, config.engine).with_context(|| again.clone())?;
        if config.engine == EngineKind::Mariadb {
            // People have written since it was asked.
            journal.old.gtid_state =
                data_dir::last_gtids(&journal.from, &journal.old.log_index).unwrap_or(journal.old.gtid_state);
        }
        journal.keep_files(config.engine)?;
        journal.reach(Step::Stopped, &directory)?;
    }
    if journal.step == Step::Stopped {
        write_settings(&config, &journal)?;
        if args.source.is_pod() {
            pod::take_sign(&journal.from)?;
        }
        move_data(&journal.from, &journal.to).with_context(|| again.clone())?;
        if args.source.is_pod() {
            pod::leave_sign(&journal.from)?;
        }
        journal.reach(Step::Moved, &directory)?;
    }
    config.take_server_settings().map_err(|message| anyhow!(message))?;
    println!("creating Regent's accounts on an isolated server …");
    let members: Vec<MemberId> =
        config.members.iter().filter(|member| !member.witness).map(|member| MemberId(member.id)).chain([me]).collect();
    journal.reach(Step::Claiming, &directory)?;
    let made = async {
        let server = TemporaryServer::open(&config, me, &journal.to, "adopt").await?.on_original_data();
        server.engine().adopt(server.host(), &members, &journal.old).await?;
        server.close().await?;
        anyhow::Ok(())
    };
    made.await.with_context(|| format!("the data are intact in {}; {again}", journal.to.display()))?;
    journal.reach(Step::Adopted, &directory)?;
    if !args.source.is_pod() {
        report::next_steps(&args.source, &config, &journal, begun.elapsed());
    }
    Ok(())
}

fn stop_old(journal: &Journal, engine: EngineKind) -> anyhow::Result<()> {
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
    match data_dir::not_clean(&journal.from, engine, &journal.old.log_index) {
        Some(why) => bail!("{why}: start the old server again, and shut it down cleanly"),
        None => Ok(()),
    }
}

/// The same file for all members.
fn write_settings(config: &Config, journal: &Journal) -> anyhow::Result<()> {
    let Some(database) = &config.database else { return Ok(()) };
    journal.doors.write(database)?;
    let Some(file) = &database.server_settings_file else { return Ok(()) };
    let mut text = "# Written by `regent adopt`: what people had set. The same on all members.\n".to_owned();
    for (name, value) in &journal.old.settings {
        text += &format!("{name}: {}\n", serde_json::to_string(value)?);
    }
    if journal.old.settings.is_empty() {
        text += "{}\n";
    }
    let mut out = fs::create(file).with_context(|| format!("cannot write {}", file.display()))?;
    out.write_all(text.as_bytes()).and_then(|()| out.sync_all()).with_context(|| format!("cannot write {}", file.display()))
}

/// No byte is copied. May be repeated.
fn move_data(from: &Path, to: &Path) -> anyhow::Result<()> {
    if from == to || (!from.exists() && to.exists()) {
        return Ok(());
    }
    if to.starts_with(from) || from.starts_with(to) {
        return data_dir::pour(from, to);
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
