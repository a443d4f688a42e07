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
use regent_engine::Holdings;
use regent_kube::Happening;
use regent_node::config::Config;
use regent_node::logs::LogFormat;
use regent_node::pod::existing_data;
use regent_node::{disk_reserve, logs, pod};
use regent_sys::fs;

use super::journal::{Journal, Step};
use super::restart_source::InspectionServer;
use super::{AdoptArgs, data_dir, examine, go_on, in_runtime, mounted, old_server, replica, undo};

/// Stands in the old place while the data are elsewhere: an image begins with an empty database where there is nothing.
const SIGN: &str = "adopted-by-regent.txt";
const WORDS: &str = "Regent has adopted the database that was here: it is in the folder regent/data of this volume.\n\
    To bring it back, set the annotation regent.dev/existing-data: return on the StatefulSet's pod template.\n";

pub(super) fn run(args: &AdoptArgs) -> anyhow::Result<()> {
    let _control = logs::start(LogFormat::Text);
    regent_consensus::tls::install_provider();
    let done = if args.undo { give_back(args) } else { adopt(args).and_then(|()| pod::hand_over()) };
    if let Err(error) = &done {
        let (reason, action) = if args.undo { ("ReturnFailed", "Return") } else { ("AdoptionFailed", "Adopt") };
        let happening = Happening::warning(reason, action, format!("{error:#}"));
        in_runtime(async {
            pod::tell_people(happening).await;
            Ok(())
        })?;
    }
    done
}

fn adopt(args: &AdoptArgs) -> anyhow::Result<()> {
    if pod::is_member()? {
        println!("This member belongs to its cluster: there is nothing to adopt.");
        tell_news(args);
        return Ok(());
    }
    let config = args.source.load_alone()?;
    // They count now; later edits do not.
    mounted::news(&config);
    let me = config.written_id().unwrap_or(MemberId(1));
    let journal = match Journal::read(&config.directory)? {
        Some(journal) => {
            stop_in_order(&config, &journal)?;
            journal
        }
        None => match begin(args, &config)? {
            Some(journal) => journal,
            // Without the adopted server's settings a copy of its data might not even start.
            None => return in_runtime(pod::await_inherited()),
        },
    };
    // Before anything is moved: from here on nobody takes the label away without a way back.
    ensure!(in_runtime(pod::claims())?, "another pod has already bootstrapped the cluster");
    let held = journal.old.held.clone();
    if journal.step != Step::Adopted {
        in_runtime(go_on(args, config, me, journal))?;
    }
    in_runtime(pod::share_inherited(&held))?;
    println!("The database is adopted: this pod's agent bootstraps the cluster from it.");
    Ok(())
}

/// One pod for all. Whatever goes wrong here keeps no member from starting.
fn tell_news(args: &AdoptArgs) {
    let (Ok(true), Ok(config)) = (pod::is_first_pod(), args.source.load_alone()) else { return };
    let news = mounted::news(&config);
    if news.is_empty() {
        return;
    }
    let words = format!(
        "configuration files mounted into the pod are ignored since the adoption, but now set {}: put that into the annotation \
         regent.dev/server-settings",
        news.join(", ")
    );
    println!("{words}");
    let happening = Happening::warning("SettingsFilesChanged", "Adopt", words);
    let _told = in_runtime(async {
        pod::tell_people(happening).await;
        Ok(())
    });
}

/// Looks for a database, and examines it. `None`: there is none, and none is expected.
fn begin(args: &AdoptArgs, config: &Config) -> anyhow::Result<Option<Journal>> {
    let database = config.database.as_ref().context("a witness has no database")?;
    // `<mount>/regent/data`
    let volume = database.data_dir.ancestors().nth(2).context("the data directory is not a subdirectory of a volume")?;
    if replica::is_begun(volume) {
        println!("The old replica's data are in {}.", replica::put_aside(volume)?.display());
    }
    let is_first = pod::is_first_pod()?;
    let founds = is_first && !in_runtime(pod::is_founded())?;
    let Some(data) = existing_data::place(volume) else {
        ensure!(
            !founds || database.data_dir.exists(),
            Reason::SourceNotEligible.tag(
                "there is no database on this volume to adopt: correct regent.dev/data-dir, or remove regent.dev/existing-data \
                 to create a new one"
            )
        );
        println!("There is no other database on this volume: this member clones the cluster's data.");
        return Ok(None);
    };
    // After a way back this may be all that there is.
    ensure!(
        founds || !is_first,
        Reason::AlreadyBootstrapped.tag(format!(
            "{} holds a database, but cluster {1} is already bootstrapped: to adopt it again, delete ConfigMap {1}-regent, \
             Service {1}-primary and its EndpointSlices, then this pod",
            data.display(),
            config.cluster
        ))
    );
    if !founds {
        set_aside(config, &data)?;
        return Ok(None);
    }
    println!("Found a database in {}: starting its server to inspect it.", data.display());
    let mut old = InspectionServer::start(config, &data)?;
    let (login, password_file) = old.login(config, &data)?;
    let asked = AdoptArgs {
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
    examine(&asked, config, database)
}

/// A server that replicated with the adopted one has nothing that the cluster lacks, or a person decides.
fn set_aside(config: &Config, data: &Path) -> anyhow::Result<()> {
    const REMEDY: &str = "if you need none of its data, delete this pod and its volume claim to clone the cluster's";
    // Whoever adopts tells both in one.
    in_runtime(pod::await_inherited())?;
    let adopted = in_runtime(pod::adopted_held())?;
    println!("Found a database in {}: starting its server to read its position.", data.display());
    let mut old = InspectionServer::start(config, data)?;
    let (login, password) = old.login(config, data)?;
    let server = old_server::find(data).context("the old server has exited")?;
    let held = server.ask(config.engine, Some(&login), password.as_deref())?.heritage.held;
    drop(old);
    let told = |held: &Holdings| held.position.as_ref().map_or_else(|| "an unknown position".to_owned(), ToString::to_string);
    ensure!(
        adopted.contains(&held) == Some(true),
        Reason::SourceNotEligible.tag(format!(
            "{} holds a database that may have transactions the cluster lacks: it is at {}, the adopted one was at {}; {REMEDY}",
            data.display(),
            told(&held),
            told(&adopted)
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
    let aside = replica::put_aside(data)?;
    println!(
        "The adopted server had all its transactions. Its data are in {}; remove them once all members are healthy.",
        aside.display()
    );
    Ok(())
}

/// An adoption that was interrupted right at its beginning may have left a server that was killed.
fn stop_in_order(config: &Config, journal: &Journal) -> anyhow::Result<()> {
    if journal.step == Step::Begun && data_dir::not_clean(&journal.from, config.engine, &journal.old.log_index).is_some() {
        InspectionServer::start(config, &journal.from)?.login(config, &journal.from)?;
    }
    Ok(())
}

fn give_back(args: &AdoptArgs) -> anyhow::Result<()> {
    let config = args.source.load_alone()?;
    let database = config.database.as_ref().context("a witness has no database")?;
    let (data, me) = (database.data_dir.clone(), config.written_id().unwrap_or(MemberId(1)));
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
        take_sign(&journal.from)?;
    }
    in_runtime(undo::run(args, config, me, journal))?;
    data.parent().map_or(Ok(()), clear)
}

/// Removes Regent's folder, which MariaDB would take for a database; unless there are folders in it, which may be somebody's data.
fn clear(folder: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path()).with_context(|| format!("cannot remove {}", entry.path().display()))?;
        }
    }
    let _has_folders = fs::remove_dir(folder);
    Ok(())
}

/// Leaves word in the place that the data have left.
pub(super) fn leave_sign(from: &Path) -> anyhow::Result<()> {
    let write = || {
        fs::create_dir_all(from)?;
        fs::write(from.join(SIGN), WORDS)
    };
    write().with_context(|| format!("cannot write a notice in {}", from.display()))
}

/// Takes it away again, with the place if that was made for it.
pub(super) fn take_sign(from: &Path) -> anyhow::Result<()> {
    match fs::remove_file(from.join(SIGN)) {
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
    fn the_folder_of_regent_goes_unless_it_holds_folders() {
        let volume = tempfile::tempdir().unwrap();
        let regent = volume.path().join("regent");
        fs::create_dir_all(regent.join("data.before")).unwrap();
        fs::write(regent.join(".data.regent-probe"), "").unwrap();
        clear(&regent).unwrap();
        assert!(regent.join("data.before").exists());
        fs::remove_dir(regent.join("data.before")).unwrap();
        clear(&regent).unwrap();
        clear(&regent).unwrap();
        assert!(!regent.exists());
    }

    #[test]
    fn the_old_place_is_never_empty_while_its_data_are_elsewhere() {
        let volume = tempfile::tempdir().unwrap();
        let old = volume.path().join("pgdata");
        leave_sign(&old).unwrap();
        assert!(fs::read_to_string(old.join(SIGN)).unwrap().contains("regent.dev/existing-data: return"));
        take_sign(&old).unwrap();
        take_sign(&old).unwrap();
        assert!(!old.exists());
    }
}
