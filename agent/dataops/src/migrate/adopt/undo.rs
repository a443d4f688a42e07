//! Rolls back an adoption: returns the old server's data and files to their original location.
//!
//! This is safe only while no other member can hold newer data. The user must stop the other members, which would otherwise fail
//! over, and confirm that none of them has been primary.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, anyhow, bail, ensure};
use regent_core::member::Record;
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use regent_node::config::ignored_files::DISPLACED_SERVER_OPTIONS;
use regent_node::server::temporary::TemporaryServer;
use regent_node::state::record::RecordFile;
use regent_sys::fs;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::AdoptArgs;
use super::journal::{Journal, Step};
use super::old_server::systemctl;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Files that Regent adds to a data directory. They would disturb the old server, or are no longer needed.
const REGENT_FILES: [&str; 10] = [
    ".regent-cluster",
    "regent-accounts.sql",
    "regent.conf",
    "regent.pgpass",
    "regent_clients",
    "regent_parameters.conf",
    "regent_receiver.conf",
    "regent_shut",
    "recovery.signal",
    "standby.signal",
];

pub(super) async fn run(args: &AdoptArgs, config: Config, me: MemberId, mut journal: Journal) -> anyhow::Result<()> {
    let (has_served, aside) = put_back(config, me, &mut journal, args.only_primary).await?;
    println!("The data are back in {}, ready for the old server.", journal.from.display());
    match &journal.unit {
        Some(unit) => println!("Start it: systemctl enable --now {unit}"),
        None if journal.is_old_server_running() => {
            println!("It is still running. If the adoption had begun to stop it, wait for it to exit, then start it as usual.");
        }
        None => println!("Start the old server as usual."),
    }
    if has_served {
        println!("Reclone its old replicas: its own WAL or binlog lacks what was written in the cluster.");
    }
    if let Some(aside) = aside {
        println!("The agent's state is saved in {}. Empty the other members before they join a cluster again.", aside.display());
    }
    Ok(())
}

/// Ends the outage of an adoption that has failed.
pub(super) async fn restart_old_server(config: Config, me: MemberId, unit: &str) -> anyhow::Result<()> {
    let mut journal = Journal::read(&config.directory)?.context("the adoption's record is gone")?;
    put_back(config, me, &mut journal, false).await?;
    systemctl(&["enable", "--now", unit])
}

/// Returns whether the cluster has served, and where the agent's state is saved.
async fn put_back(
    mut config: Config,
    me: MemberId,
    journal: &mut Journal,
    only_primary: bool,
) -> anyhow::Result<(bool, Option<PathBuf>)> {
    check_agents_stopped(&config).await?;
    let record = RecordFile::new(&config.directory, &config.cluster, me.0).read().map_err(|message| anyhow!(message))?;
    if let Some(reason) = rollback_blocker(&record, only_primary) {
        bail!("{reason}");
    }
    let has_served = record.appointed.is_some();
    if journal.step >= Step::CreatingAccounts {
        // An interrupted rollback resumes from this step.
        journal.advance(Step::CreatingAccounts, &config.directory)?;
        config.merge_settings_file().map_err(|message| anyhow!(message))?;
        println!("dropping Regent's accounts …");
        if let Err(error) = drop_accounts(&config, me, journal).await {
            // Abort if the cluster has accepted writes: the data may now need crash recovery, and the old server would recover
            // from its pre-adoption log, which lacks those writes.
            ensure!(!has_served, "the data stay where they are, in {}: {error:#}", journal.to.display());
            println!("Cannot drop Regent's accounts ({error:#}): drop everything named regent once the old server runs");
        }
        restore_files(journal)?;
        journal.advance(Step::Moved, &config.directory)?;
    }
    if journal.step >= Step::Stopped && !journal.is_old_server_running() {
        super::move_data(&journal.to, &journal.from)?;
        remove_siblings(&journal.to)?;
    }
    if let Some(database) = config.database.as_ref().filter(|_| journal.step >= Step::Stopped) {
        let rules = journal.client_auth.files(database).map(|(file, _)| file);
        for file in database.server_settings_file.as_deref().into_iter().chain(rules) {
            remove(file)?;
        }
    }
    if let Some(unit) = journal.unit.as_ref().filter(|unit| Path::new("/etc/systemd/system").join(unit).is_symlink()) {
        // `regent init` has kept the unit from taking the port.
        remove(Path::new(DISPLACED_SERVER_OPTIONS))?;
        systemctl(&["unmask", unit])?;
    }
    let aside = set_aside_state(&config.directory)?;
    Journal::remove(&config.directory)?;
    Ok((has_served, aside))
}

/// Fails while any member's agent runs, because it would start this server or promote another.
async fn check_agents_stopped(config: &Config) -> anyhow::Result<()> {
    let own = config.own_info().api_address;
    let all = config.members.iter().map(|member| (member.name.clone(), member.api.clone()));
    for (name, address) in all.chain([(config.member.name.clone(), own)]).filter(|(_, address)| !address.is_empty()) {
        let is_running = matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await, Ok(Ok(_)));
        ensure!(
            !is_running,
            Reason::StillRunning.tag(format!(
                "the agent of {name} is running ({address}): stop Regent on the other members first, on this one last"
            ))
        );
    }
    Ok(())
}

/// Returns the reason to refuse a rollback, if the local data may lack writes that the cluster has acknowledged.
fn rollback_blocker(record: &Record, only_primary: bool) -> Option<String> {
    let served = record.appointed.map(|(epoch, _)| epoch);
    if record.newest.0 == 0 && served.is_none() {
        return None;
    }
    if served != Some(record.newest) {
        return Some(format!(
            "another member was primary after this one (epoch {}): a rollback would lose its writes",
            record.newest.0
        ));
    }
    (!only_primary).then(|| {
        "this cluster has accepted writes, and only its members know which was primary last: if it was this one, add \
         --only-primary"
            .to_owned()
    })
}

async fn drop_accounts(config: &Config, me: MemberId, journal: &Journal) -> anyhow::Result<()> {
    let server = TemporaryServer::open(config, me, &journal.to, "undo").await?.on_original_data();
    server.engine().revert_adoption(server.host(), &journal.source_profile).await?;
    Ok(server.close().await?)
}

/// Removes the files that Regent added, and restores those that it overwrote.
fn restore_files(journal: &Journal) -> anyhow::Result<()> {
    let (data, owner) = (&journal.to, fs::metadata(&journal.to)?);
    let copied = journal
        .source_profile
        .files
        .iter()
        .map(|file| fs::resolve_untrusted(data, &file.path))
        .collect::<io::Result<Vec<_>>>()?;
    for file in REGENT_FILES.iter().map(|name| data.join(name)).chain(copied) {
        remove(&file)?;
    }
    for (name, text) in &journal.saved_files {
        let path = data.join(name);
        match text {
            Some(text) if super::journal::read_config_file(data, name).is_ok_and(|now| now == text.as_ref()) => {}
            Some(text) => {
                fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
                fs::chown(&path, Some(owner.uid()), Some(owner.gid()))?;
            }
            None => remove(&path)?,
        }
    }
    Ok(())
}

/// Removes what the supervisor created next to the data directory.
fn remove_siblings(data: &Path) -> anyhow::Result<()> {
    let sibling = |suffix: &str| PathBuf::from(format!("{}{suffix}", data.display()));
    remove(&sibling(".supervisor.lock"))?;
    match fs::remove_dir_all(sibling(".tmp")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("cannot remove the temporary directory"),
        _ => Ok(()),
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Moves the agent's state, except the journal, into a subdirectory so that the member can start afresh. Returns that directory,
/// or `None` if nothing moved.
fn set_aside_state(directory: &Path) -> anyhow::Result<Option<PathBuf>> {
    let is_journal = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("adoption.json"));
    let is_old = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("undone-"));
    let entries: Vec<PathBuf> = fs::read_dir(directory)?.flatten().map(|entry| entry.path()).collect();
    let mut moved = entries.iter().filter(|path| !is_journal(path) && !is_old(path)).peekable();
    if moved.peek().is_none() {
        return Ok(None);
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let aside = directory.join(format!("undone-{now}"));
    fs::create_dir_all(&aside)?;
    for path in moved {
        fs::rename(path, aside.join(path.file_name().unwrap_or_default()))?;
    }
    Ok(Some(aside))
}

#[cfg(test)]
mod tests {
    use regent_core::{Epoch, Nonce};

    use super::*;

    #[test]
    fn rollback_is_allowed_until_another_member_was_primary() {
        let record = |newest, served: Option<u64>| Record {
            newest: Epoch(newest),
            appointed: served.map(|epoch| (Epoch(epoch), Nonce(1))),
            ..Record::default()
        };
        assert_eq!(rollback_blocker(&record(0, None), false), None, "the cluster never started");
        assert!(rollback_blocker(&record(2, Some(1)), true).is_some_and(|reason| reason.contains("another member was primary")));
        assert!(rollback_blocker(&record(1, None), true).is_some());
        assert!(rollback_blocker(&record(1, Some(1)), false).is_some_and(|reason| reason.contains("--only-primary")));
        assert_eq!(rollback_blocker(&record(1, Some(1)), true), None);
    }

    #[test]
    fn agent_state_is_set_aside_except_for_the_journal() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(set_aside_state(dir.path()).unwrap(), None);
        fs::create_dir(dir.path().join("raft")).unwrap();
        fs::write(dir.path().join("adoption.json"), "").unwrap();
        let aside = set_aside_state(dir.path()).unwrap().unwrap();
        assert!(aside.join("raft").exists() && dir.path().join("adoption.json").exists() && !dir.path().join("raft").exists());
        assert_eq!(set_aside_state(dir.path()).unwrap(), None);
    }
}
