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
use regent_node::server::temporary::TemporaryServer;
use regent_node::state::record::RecordFile;
use regent_sys::fs;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::AdoptArgs;
use super::journal::{Journal, Step};

/// An agent that runs takes a connection within this.
const ANSWERS: Duration = Duration::from_secs(1);

/// What Regent has put into a data directory, and the old server would trip over or nobody needs any more.
const OURS: [&str; 9] = [
    ".regent-cluster",
    "regent-accounts.sql",
    "regent.conf",
    "regent.pgpass",
    "regent_clients",
    "regent_receiver.conf",
    "regent_shut",
    "recovery.signal",
    "standby.signal",
];

pub(super) async fn run(args: &AdoptArgs, mut config: Config, me: MemberId, mut journal: Journal) -> anyhow::Result<()> {
    nobody_runs(&config).await?;
    let record = RecordFile::new(&config.directory, &config.cluster, me.0).read().map_err(|message| anyhow!(message))?;
    if let Some(why) = too_late(&record, args.only_primary) {
        bail!("{why}");
    }
    let has_served = record.appointed.is_some();
    if journal.step >= Step::Claiming {
        // Undone again from here, should this be interrupted.
        journal.reach(Step::Claiming, &config.directory)?;
        config.take_server_settings().map_err(|message| anyhow!(message))?;
        println!("dropping Regent's accounts …");
        if let Err(error) = give_back(&config, me, &journal).await {
            // The old server would recover by its own old log, which lacks what clients were told since.
            ensure!(!has_served, "the data stay where they are, in {}: {error:#}", journal.to.display());
            println!("Cannot drop Regent's accounts ({error:#}): drop everything named regent once the old server runs");
        }
        restore_files(&journal)?;
        journal.reach(Step::Moved, &config.directory)?;
    }
    if journal.step >= Step::Stopped && !journal.runs_again() {
        super::move_data(&journal.to, &journal.from)?;
        remove_beside(&journal.to)?;
    }
    if let Some(database) = config.database.as_ref().filter(|_| journal.step >= Step::Stopped) {
        let rules = journal.doors.files(database).map(|(file, _)| file);
        for file in database.server_settings_file.as_deref().into_iter().chain(rules) {
            remove(file)?;
        }
    }
    let aside = set_aside(&config.directory)?;
    Journal::remove(&config.directory)?;
    println!("The data are back in {}, ready for the old server.", journal.from.display());
    match &journal.unit {
        Some(unit) => println!("Start it: systemctl enable --now {unit}"),
        None if journal.runs_again() => {
            println!("It is still running. If the adoption had begun to stop it, wait for it to exit, then start it as usual.");
        }
        None => println!("Start the old server as usual."),
    }
    if has_served {
        println!("Reclone its old replicas: its own log lacks what was written in the cluster.");
    }
    if let Some(aside) = aside {
        println!("The agent's state is saved in {}. Empty the other members before they join a cluster again.", aside.display());
    }
    Ok(())
}

/// An agent that runs would start the server, or promote another one.
async fn nobody_runs(config: &Config) -> anyhow::Result<()> {
    let own = config.own_info().api_address;
    let all = config.members.iter().map(|member| (member.name.clone(), member.api.clone()));
    for (name, address) in all.chain([(config.member.name.clone(), own)]).filter(|(_, address)| !address.is_empty()) {
        let answers = matches!(timeout(ANSWERS, TcpStream::connect(&address)).await, Ok(Ok(_)));
        ensure!(
            !answers,
            Reason::StillRunning.tag(format!(
                "the agent of {name} is running ({address}): stop Regent on the other members first, on this one last"
            ))
        );
    }
    Ok(())
}

/// Why the data here may lack what clients were promised.
fn too_late(record: &Record, only_primary: bool) -> Option<String> {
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

async fn give_back(config: &Config, me: MemberId, journal: &Journal) -> anyhow::Result<()> {
    let server = TemporaryServer::open(config, me, &journal.to, "undo").await?.on_original_data();
    server.engine().give_back(server.host(), &journal.old).await?;
    Ok(server.close().await?)
}

/// The data directory's own files, as they were.
fn restore_files(journal: &Journal) -> anyhow::Result<()> {
    let (data, owner) = (&journal.to, fs::metadata(&journal.to)?);
    let copied = journal.old.files.iter().map(|file| fs::named_in(data, &file.path)).collect::<io::Result<Vec<_>>>()?;
    for file in OURS.iter().map(|name| data.join(name)).chain(copied) {
        remove(&file)?;
    }
    for (name, text) in &journal.kept {
        let path = data.join(name);
        match text {
            Some(text) if super::journal::read_setting_file(data, name).is_ok_and(|now| now == text.as_ref()) => {}
            Some(text) => {
                fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
                fs::chown(&path, Some(owner.uid()), Some(owner.gid()))?;
            }
            None => remove(&path)?,
        }
    }
    Ok(())
}

/// What the supervisor has made beside the data directory.
fn remove_beside(data: &Path) -> anyhow::Result<()> {
    let beside = |suffix: &str| PathBuf::from(format!("{}{suffix}", data.display()));
    remove(&beside(".supervisor.lock"))?;
    match fs::remove_dir_all(beside(".tmp")) {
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

/// The agent's directory is empty afterwards but for the journal, so that this member can begin anew. Where everything is, if there was any.
fn set_aside(directory: &Path) -> anyhow::Result<Option<PathBuf>> {
    let journal = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("adoption.json"));
    let is_old = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("undone-"));
    let entries: Vec<PathBuf> = fs::read_dir(directory)?.flatten().map(|entry| entry.path()).collect();
    let mut moved = entries.iter().filter(|path| !journal(path) && !is_old(path)).peekable();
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
    fn there_is_a_way_back_until_somebody_else_was_primary() {
        let record = |newest, served: Option<u64>| Record {
            newest: Epoch(newest),
            appointed: served.map(|epoch| (Epoch(epoch), Nonce(1))),
            ..Record::default()
        };
        assert_eq!(too_late(&record(0, None), false), None, "the cluster never started");
        assert!(too_late(&record(2, Some(1)), true).is_some_and(|why| why.contains("another member was primary")));
        assert!(too_late(&record(1, None), true).is_some());
        assert!(too_late(&record(1, Some(1)), false).is_some_and(|why| why.contains("--only-primary")));
        assert_eq!(too_late(&record(1, Some(1)), true), None);
    }

    #[test]
    fn what_the_agent_knew_is_set_aside_and_the_journal_stays() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(set_aside(dir.path()).unwrap(), None);
        fs::create_dir(dir.path().join("raft")).unwrap();
        fs::write(dir.path().join("adoption.json"), "").unwrap();
        let aside = set_aside(dir.path()).unwrap().unwrap();
        assert!(aside.join("raft").exists() && dir.path().join("adoption.json").exists() && !dir.path().join("raft").exists());
        assert_eq!(set_aside(dir.path()).unwrap(), None);
    }
}
