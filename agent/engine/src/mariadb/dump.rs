//! A copy of a server that gives its files to nobody: a consistent dump, read into a new directory while people write on.
//!
//! ```text
//!   <data>.new:  system tables ─► a server that only its socket reaches ◄── mariadb-dump ── the server outside
//!                                   └ accounts of Regent's, gtid_slave_pos: from there on it receives
//! ```
//!
//! The dump is of one snapshot, whose GTID it tells. Accounts come as the rows of their tables: nothing of them is said anew.

use std::sync::Arc;
use std::time::Duration;

use regent_core::versions::Version;
use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::copy::{COPY, REMOVE, ask, copy_dir, make, run, tool};
use super::{accounts, launch};
use crate::config::Config;
use crate::error::EngineError;
use crate::first_start::option_file;
use crate::host::Host;
use crate::my_dump::{self, ASKS, DOING, login_file};
use crate::my_homes;
use crate::my_session::{Call, Session, Target};
use crate::outside::Place;

const KIND: EngineKind = EngineKind::Mariadb;
/// A job that was cancelled has ended within this.
const ENDS: Duration = Duration::from_secs(30);

const LEFT_OUT: &str = "('mysql','information_schema','performance_schema','sys','regent')";
/// Regent's own tables come along from another site: its primaries go on changing their rows, and a copy must have those.
const LEFT_OUT_OF_SITE: &str = "('mysql','information_schema','performance_schema','sys')";

/// From this version on the rows of system-versioned tables that count end in 2106. With the former end, 2038, they are history: deleted.
const LATER_END: Version = Version(11, 5, 0);

/// Options of the dump that do not depend on the server.
const DUMP: [&str; 9] = [
    "--single-transaction",
    // The GTID of the snapshot, as a statement.
    "--master-data=1",
    "--gtid",
    "--quick",
    "--hex-blob",
    "--routines",
    "--events",
    "--dump-history",
    "--max-allowed-packet=1073741824",
];

/// For the server that reads the dump: whatever people have set, it is theirs when they are there.
const READER: [&str; 13] = [
    "--skip-networking",
    "--skip-log-bin",
    "--read-only=OFF",
    "--init-connect=",
    "--default-time-zone=SYSTEM",
    "--autocommit=ON",
    "--completion-type=NO_CHAIN",
    "--loose-max-statement-time=0",
    "--innodb-strict-mode=OFF",
    // The whole copy is worth nothing before its server has stopped in order.
    "--innodb-flush-log-at-trx-commit=0",
    "--max-allowed-packet=1073741824",
    "--loose-strict-password-validation=OFF",
    "--wait-timeout=604800",
];

/// Makes it; the caller swaps it in. `session` is one with the server outside.
pub(super) async fn take(
    host: &dyn Host,
    config: &Config,
    place: &Place,
    mut session: Session,
    members: &[MemberId],
) -> Result<(), EngineError> {
    let call = Call::new(DOING, ASKS);
    let version = session.row(&call, "SELECT @@version AS version").await?.unwrap_or_default();
    let versions = my_dump::versions(host, KIND, version.text("version")).await?;
    let history = versions.filter(|(own, old)| *old < LATER_END && *own >= LATER_END).map(|_| "--update-history".to_owned());
    let bytes = my_dump::size(&mut session, &call, KIND).await?;
    let left_out = if place.is_site { LEFT_OUT_OF_SITE } else { LEFT_OUT };
    let databases = my_dump::what(&mut session, &call, left_out).await?;
    let what = history.into_iter().chain(databases).collect();
    drop(session);
    if my_dump::is_there(host, bytes).await? {
        return Ok(());
    }
    my_homes::look(host, config, DOING).await?;
    ask(host, DOING, Job::PrepareNew, REMOVE).await?;
    let reader = reader(config);
    make(host, &reader, DOING, accounts::empty(&reader)).await?;
    let from = (place, config.wire.anchors(MemberId::OUTSIDE));
    let job = run(host, DOING, job(&reader, from, what, members), COPY);
    tokio::pin!(job);
    let own = Target::new("localhost", 3306, accounts::ADMIN, &reader.admin_password).without_tls().by_socket(&socket(&reader));
    tokio::select! {
        ended = &mut job => ended?,
        stalled = my_dump::watch(host, &own, KIND, bytes) => {
            host.ask(regent_supervisor::protocol::Ask::CancelJob, ENDS).await?;
            let _cancelled = tokio::time::timeout(ENDS, &mut job).await;
            return Err(stalled);
        }
    }
    my_homes::place(host, config, DOING).await?;
    host.progress(1.0, "the copy is complete");
    Ok(())
}

/// The settings of the server that reads: all its files lie in the new directory.
fn reader(config: &Config) -> Config {
    let mut reader = Config {
        data_dir: copy_dir(config),
        application: None,
        database: None,
        root_password: None,
        init_scripts: None,
        wire: Arc::default(),
        ..config.clone()
    };
    reader.server_settings.retain(|(name, _)| !my_homes::leads_elsewhere(EngineKind::Mariadb, name));
    reader
}

fn socket(config: &Config) -> std::path::PathBuf {
    config.run_dir.join("copy.sock")
}

fn job(reader: &Config, (place, anchors): (&Place, Option<String>), what: Vec<String>, members: &[MemberId]) -> Job {
    let run_dir = &reader.run_dir;
    let files = ["copy-source.cnf", "copy-own.cnf", "copy-finish.sql"].map(|name| run_dir.join(name));
    let ca = run_dir.join("copy-source-ca.pem");
    let [source, own, finish] = files.clone();
    // Without a CA it takes what the server has, as the members' receivers do.
    let tls = match &anchors {
        Some(_) => format!("ssl-ca={}\nssl-verify-server-cert\n", ca.display()),
        None => "loose-disable-ssl-verify-server-cert\n".to_owned(),
    };
    let source_text = login_file((place.login.as_str(), &place.password), (place.host.as_str(), place.port), &tls);
    let own_text =
        option_file(reader, "client", &socket(reader).display().to_string()) + "skip-ssl\nmax-allowed-packet=1073741824\n";
    let mut secrets = vec![
        FileContent { path: source, text: source_text },
        FileContent { path: own, text: own_text + "default-character-set=utf8mb4\n" },
        FileContent { path: finish, text: finish_sql(reader, members) },
    ];
    secrets.extend(anchors.map(|text| FileContent { path: ca, text }));
    let dump: Vec<String> = DUMP.map(str::to_owned).into_iter().chain(what).collect();
    let mut args: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    args.push(dump.len().to_string());
    args.extend(dump);
    args.extend(launch::start(reader).args);
    args.extend(READER.map(str::to_owned));
    args.push(format!("--tmpdir={}", run_dir.display()));
    args.push(format!("--socket={}", socket(reader).display()));
    args.push(format!("--pid-file={}", run_dir.join("copy.pid").display()));
    let mut job = tool(Tool::CopyBySql, args, COPY);
    if let Job::Tool { secrets: given, .. } = &mut job {
        *given = secrets;
    }
    job
}

/// Behind the dump: who spoke to the server outside as a member speaks to this one, too. Ends the server.
fn finish_sql(config: &Config, members: &[MemberId]) -> String {
    let own: String = members.iter().map(|member| accounts::admit_member(config, *member)).collect();
    format!(
        "RESET SLAVE ALL;\nDELETE FROM mysql.global_priv WHERE User LIKE 'regent%';\nFLUSH PRIVILEGES;\n{}{}{own}SHUTDOWN;\n",
        accounts::agent(config),
        accounts::TABLES,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    fn place() -> Place {
        let (login, password) = ("mover".to_owned(), Secret::new("a\"b\\c#d"));
        Place { host: "old".to_owned(), port: 3306, login, password, is_site: false, closed_by_hand: false }
    }

    #[test]
    fn the_reader_has_its_files_in_the_new_directory_and_the_dump_is_counted() {
        let config = config(&[("innodb_log_group_home_dir", "/fast"), ("lower_case_table_names", "1")]);
        let reader = reader(&config);
        let what = ["--databases", "--", "mysql", "shop"].map(str::to_owned).to_vec();
        let Job::Tool { args, secrets, .. } = job(&reader, (&place(), None), what, &[MemberId(1)]) else { panic!("a tool") };
        let count: usize = args[3].parse().expect("a number");
        assert_eq!(&args[4 + count - 2..4 + count], ["mysql", "shop"]);
        let server = &args[4 + count..];
        assert!(server.contains(&"--datadir=/data.new".to_owned()) && server.contains(&"--lower_case_table_names=1".to_owned()));
        assert!(!server.iter().any(|arg| arg.contains("/fast")), "{server:?}");
        assert_eq!(secrets.len(), 3);
    }

    #[test]
    fn the_source_is_verified_where_a_ca_is_given() {
        let secrets = |ca: Option<&str>| {
            let from = (&place(), ca.map(str::to_owned));
            let Job::Tool { secrets, .. } = job(&reader(&config(&[])), from, Vec::new(), &[]) else { panic!("a tool") };
            secrets
        };
        assert!(secrets(None)[0].text.contains("\nloose-disable-ssl-verify-server-cert\n"));
        let with = secrets(Some("ca"));
        assert!(with.len() == 4 && with[0].text.contains("\nssl-verify-server-cert\n") && with[3].text == "ca");
    }
}
