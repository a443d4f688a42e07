//! Adoption in a pod, before its agent starts. The old pod is gone, so its server is started once more with the old
//! configuration, unreachable for clients.
//!
//! ```text
//!   database on the volume, no member yet ─► isolated old server ─► check ─► stop ─► claim bootstrap record ─► as on a host
//!                                                                     └─ refused: nothing changes, the pod waits for the user
//! ```

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use regent_core::{MemberId, Reason};
use regent_engine::ServerPosition;
use regent_kube::PodEvent;
use regent_node::config::Config;
use regent_node::logs::LogFormat;
use regent_node::pod::existing_data;
use regent_node::{disk_reserve, logs, pod};
use regent_sys::fs;

use super::inspection_server::InspectionServer;
use super::journal::{Journal, Step};
use super::{AdoptArgs, block_on, data_dir, inspect, mounted_config, old_server, replica, resume, undo};

/// Keeps the old data directory non-empty. A container image would initialize a new database in an empty one.
const NOTICE_FILE: &str = "adopted-by-regent.txt";
const NOTICE_TEXT: &str = "Regent has adopted the database that was here: it is in the directory regent/data of this volume.\n\
    To roll back, set the annotation regent.dev/existing-data: return on the StatefulSet's pod template.\n";

pub(super) fn run(args: &AdoptArgs) -> anyhow::Result<()> {
    let _control = logs::start(LogFormat::Text);
    regent_consensus::tls::install_provider();
    let result = if args.undo { roll_back(args) } else { adopt(args).and_then(|()| pod::share_state_dir()) };
    if let Err(error) = &result {
        let (reason, action) = if args.undo { ("ReturnFailed", "Return") } else { ("AdoptionFailed", "Adopt") };
        let event = PodEvent::warning(reason, action, format!("{error:#}"));
        block_on(async {
            pod::record_event(event).await;
            Ok(())
        })?;
    }
    result
}

fn adopt(args: &AdoptArgs) -> anyhow::Result<()> {
    if pod::is_member()? {
        println!("This member belongs to its cluster: there is nothing to adopt.");
        warn_config_changes(args);
        return Ok(());
    }
    let config = args.source.load_unmerged()?;
    // Record the options in the mounted configuration files. Later edits have no effect, and this record reveals them.
    mounted_config::changed_options(&config);
    let me = config.configured_id().unwrap_or(MemberId(1));
    let journal = match Journal::read(&config.directory)? {
        Some(journal) => {
            ensure_clean_shutdown(&config, &journal)?;
            journal
        }
        None => match begin_adoption(args, &config)? {
            Some(journal) => journal,
            // Wait for the adopted server's settings. Without them, a clone of its data might not even start.
            None => return block_on(pod::await_inherited()),
        },
    };
    // Register this pod as the one that bootstraps the cluster before moving any data. From here on, the user must roll the
    // adoption back before removing Regent's label from the pod template.
    ensure!(block_on(pod::claim_bootstrap())?, "another pod has already bootstrapped the cluster");
    let contents = journal.source_profile.held.clone();
    if journal.step != Step::Adopted {
        block_on(resume(args, config, me, journal))?;
    }
    block_on(pod::share_inherited(&contents))?;
    println!("The database is adopted: this pod's agent bootstraps the cluster from it.");
    Ok(())
}

/// Warns about mounted configuration files that were edited after the adoption. Only the first pod warns. A failure here never
/// prevents a member from starting.
fn warn_config_changes(args: &AdoptArgs) {
    let (Ok(true), Ok(config)) = (pod::is_first_pod(), args.source.load_unmerged()) else { return };
    let changes = mounted_config::changed_options(&config);
    if changes.is_empty() {
        return;
    }
    let message = format!(
        "configuration files mounted into the pod are ignored since the adoption, but now set {}: put that into the annotation \
         regent.dev/server-settings",
        changes.join(", ")
    );
    println!("{message}");
    let event = PodEvent::warning("SettingsFilesChanged", "Adopt", message);
    let _sent = block_on(async {
        pod::record_event(event).await;
        Ok(())
    });
}

/// Finds and inspects the database to adopt. Returns `None` if this pod clones the cluster instead.
fn begin_adoption(args: &AdoptArgs, config: &Config) -> anyhow::Result<Option<Journal>> {
    let database = config.database.as_ref().context("a witness has no database")?;
    // The data directory is `<mount>/regent/data`, so the volume's root is two levels up.
    let volume = database.data_dir.ancestors().nth(2).context("the data directory is not a subdirectory of a volume")?;
    if replica::is_interrupted(volume) {
        println!("The old replica's data are in {}.", replica::move_to_unused_path(volume)?.display());
    }
    let is_first = pod::is_first_pod()?;
    let bootstraps = is_first && !block_on(pod::is_bootstrapped())?;
    let Some(data) = existing_data::find_data_dir(volume) else {
        ensure!(
            !bootstraps || database.data_dir.exists(),
            Reason::SourceNotEligible.tag(
                "there is no database on this volume to adopt: correct regent.dev/data-dir, or remove regent.dev/existing-data \
                 to create a new one"
            )
        );
        println!("There is no other database on this volume: this member clones the cluster's data.");
        return Ok(None);
    };
    // Never set the first pod's data aside: after a rollback, it may be the only copy.
    ensure!(
        bootstraps || !is_first,
        Reason::AlreadyBootstrapped.tag(format!(
            "{} holds a database, but cluster {1} is already bootstrapped: to adopt it again, delete ConfigMap {1}-regent, \
             Service {1}-primary and its EndpointSlices, then this pod",
            data.display(),
            config.cluster
        ))
    );
    if !bootstraps {
        set_aside(config, &data)?;
        return Ok(None);
    }
    println!("Found a database in {}: starting its server to inspect it.", data.display());
    let mut old = InspectionServer::start(config, &data)?;
    let (login, password_file) = old.await_login(config, &data)?;
    let adopt_args = AdoptArgs {
        source: args.source.clone(),
        from: Some(data),
        dry_run: false,
        undo: false,
        set_aside: false,
        only_primary: false,
        stop_unit: None,
        stop: true,
        login: Some(login),
        password_file,
        json: false,
    };
    inspect(&adopt_args, config, database)
}

/// Sets an old replica's data aside if the adopted server has all its transactions. Otherwise the user must decide.
fn set_aside(config: &Config, data: &Path) -> anyhow::Result<()> {
    const REMEDY: &str = "if you need none of its data, delete this pod and its volume claim to clone the cluster's";
    // Wait for the adopted server's settings, because the adopting pod publishes its position together with them.
    block_on(pod::await_inherited())?;
    let adopted = block_on(pod::adopted_position())?;
    println!("Found a database in {}: starting its server to read its position.", data.display());
    let mut old = InspectionServer::start(config, data)?;
    let (login, password) = old.await_login(config, data)?;
    let server = old_server::find(data).context("the old server has exited")?;
    let contents = server.inspect(config.engine, Some(&login), password.as_deref())?.heritage.held;
    drop(old);
    let describe = |contents: &ServerPosition| {
        contents.position.as_ref().map_or_else(|| "an unknown position".to_owned(), ToString::to_string)
    };
    ensure!(
        adopted.contains(&contents) == Some(true),
        Reason::SourceNotEligible.tag(format!(
            "{} holds a database that may have transactions the cluster lacks: it is at {}, the adopted one was at {}; {REMEDY}",
            data.display(),
            describe(&contents),
            describe(&adopted)
        ))
    );
    let (used, free) = (regent_supervisor::used_bytes(data)?, disk_reserve::free(data)?);
    ensure!(
        free > used + used / 5,
        Reason::NotEnoughSpace.tag(format!(
            "{} holds an old replica, and there is not enough disk space for a clone next to it: {REMEDY}",
            data.display()
        ))
    );
    let aside = replica::move_to_unused_path(data)?;
    println!(
        "The adopted server had all its transactions. Its data are in {}; remove them once all members are healthy.",
        aside.display()
    );
    Ok(())
}

/// Starts the old server and stops it cleanly if its last shutdown was unclean. That can happen when an adoption is interrupted
/// in its first step.
fn ensure_clean_shutdown(config: &Config, journal: &Journal) -> anyhow::Result<()> {
    if journal.step == Step::Inspected
        && data_dir::unclean_shutdown(&journal.from, config.engine, &journal.source_profile.log_index).is_some()
    {
        InspectionServer::start(config, &journal.from)?.await_login(config, &journal.from)?;
    }
    Ok(())
}

fn roll_back(args: &AdoptArgs) -> anyhow::Result<()> {
    let config = args.source.load_unmerged()?;
    let database = config.database.as_ref().context("a witness has no database")?;
    let (data, me) = (database.data_dir.clone(), config.configured_id().unwrap_or(MemberId(1)));
    let Some(journal) = Journal::read(&config.directory)? else {
        if data.exists() {
            bail!(
                Reason::NoRollbackData
                    .tag("regent.dev/existing-data: return does not apply: this cluster has adopted no database")
            );
        }
        println!("The adoption is already rolled back.");
        return Ok(());
    };
    if journal.step >= Step::Stopped {
        remove_notice(&journal.from)?;
    }
    block_on(undo::run(args, config, me, journal))?;
    data.parent().map_or(Ok(()), remove_regent_dir)
}

/// Removes Regent's directory, which MariaDB would treat as a database. Keeps it if it has subdirectories, which may hold data.
fn remove_regent_dir(dir: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path()).with_context(|| format!("cannot remove {}", entry.path().display()))?;
        }
    }
    let _has_subdirs = fs::remove_dir(dir);
    Ok(())
}

pub(super) fn write_notice(from: &Path) -> anyhow::Result<()> {
    let write = || {
        fs::create_dir_all(from)?;
        fs::write(from.join(NOTICE_FILE), NOTICE_TEXT)
    };
    write().with_context(|| format!("cannot write a notice in {}", from.display()))
}

/// Also removes the directory if the notice was its only file.
pub(super) fn remove_notice(from: &Path) -> anyhow::Result<()> {
    match fs::remove_file(from.join(NOTICE_FILE)) {
        Ok(()) => {
            let _has_more = fs::remove_dir(from);
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot clear {}", from.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regent_directory_is_removed_unless_it_has_subdirectories() {
        let volume = tempfile::tempdir().unwrap();
        let regent = volume.path().join("regent");
        fs::create_dir_all(regent.join("data.before")).unwrap();
        fs::write(regent.join(".data.regent-probe"), "").unwrap();
        remove_regent_dir(&regent).unwrap();
        assert!(regent.join("data.before").exists());
        fs::remove_dir(regent.join("data.before")).unwrap();
        remove_regent_dir(&regent).unwrap();
        remove_regent_dir(&regent).unwrap();
        assert!(!regent.exists());
    }

    #[test]
    fn notice_file_is_written_to_the_old_data_directory_and_removal_is_idempotent() {
        let volume = tempfile::tempdir().unwrap();
        let old = volume.path().join("pgdata");
        write_notice(&old).unwrap();
        assert!(fs::read_to_string(old.join(NOTICE_FILE)).unwrap().contains("regent.dev/existing-data: return"));
        remove_notice(&old).unwrap();
        remove_notice(&old).unwrap();
        assert!(!old.exists());
    }
}
