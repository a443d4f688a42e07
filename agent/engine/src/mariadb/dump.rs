//! Logical copy of a source server whose files are inaccessible. A consistent dump is loaded into a new directory while writes
//! continue.
//!
//! ```text
//!   <data>.new:  system tables ─► a server for the agent alone ◄── copy, compare ── the source server
//!                                   └ accounts of Regent's, gtid_slave_pos: from there on it receives
//! ```
//!
//! The dump is of one snapshot with a known GTID. Accounts are copied as rows of the grant tables, not recreated by statements.

use std::sync::Arc;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::copy::{COPY, REMOVE, ask, copy_dir, make, tool};
use super::{accounts, launch};
use crate::bootstrap::option_file;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::external::Place;
use crate::host::Host;
use crate::mysql_family::copy::{Sink, Source, names, step};
use crate::mysql_family::dump::{ASKS, DOING, login_file};
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, Target, literal};
use crate::mysql_family::task_account::{CREATE_VIEWS, READ, TaskAccount};
use crate::mysql_family::{dump, external_files};

const KIND: EngineKind = EngineKind::Mariadb;

const LEFT_OUT: &str = "('mysql','information_schema','performance_schema','sys','regent')";
/// Regent's own tables come along from another site: its primaries go on changing their rows, and a copy must have those.
const LEFT_OUT_OF_SITE: &str = "('mysql','information_schema','performance_schema','sys')";

/// For the server that reads the dump: whatever people have set, it is theirs when they are there.
const READER: [&str; 14] = [
    "--bind-address=127.0.0.1",
    "--extra-port=0",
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

/// Makes it; the caller swaps it in.
pub(super) async fn take(
    host: &dyn Host,
    config: &Config,
    place: &Place,
    source: &Target,
    members: &[MemberId],
) -> Result<(), EngineError> {
    let call = Call::new(DOING, ASKS);
    let mut session = source.connect(&call).await?;
    let version = session.row(&call, "SELECT @@version AS version").await?.unwrap_or_default();
    dump::versions(host, KIND, version.text("version")).await?;
    let bytes = dump::size(&mut session, &call, KIND).await?;
    let left_out = if place.is_site { LEFT_OUT_OF_SITE } else { LEFT_OUT };
    let dump = dump::system_tables(&mut session).await?;
    drop(session);
    if dump::is_there(host, bytes).await? {
        return Ok(());
    }
    external_files::look(host, config, DOING).await?;
    ask(host, DOING, Job::PrepareNew, REMOVE).await?;
    let reader = reader(config);
    make(host, &reader, DOING, accounts::empty(&reader)).await?;
    let from = (place, config.wire.anchors(MemberId::OUTSIDE));
    let own = Target::new("127.0.0.1", reader.port, accounts::ADMIN, &reader.admin_password).without_tls();
    let fill = Box::pin(async {
        let mut sink = dump::connect_when_ready(&own).await?;
        let mut source = connect_as_reader(source, config.member).await?;
        let position = snapshot(&mut source).await?;
        for stand_in in dump::stand_ins(&mut source.catalog, left_out).await? {
            if sink.run(&format!("SHOW GRANTS FOR {}", stand_in.account)).await.is_err() {
                sink.run(&stand_in.create.join("; ")).await?;
            }
        }
        let creator = TaskAccount("regent_views", "127.0.0.1").create(&own, &[CREATE_VIEWS]).await?;
        let views = dump::copy_server(&mut source, &mut sink, left_out).await?;
        dump::create_programs(views, &mut Sink::connect(&creator, None).await?).await?;
        sink.run(&format!("SET GLOBAL gtid_slave_pos = {}; {}", literal(&position), finish_sql(&reader, members))).await
    });
    dump::run(host, job(&reader, from, dump), (&own, KIND, bytes), fill).await?;
    external_files::place(host, config, DOING).await?;
    host.progress(1.0, "the copy is complete");
    Ok(())
}

/// Exchanges a superuser's login for one that only reads. Its sessions outlive the account, so nothing stays on the source.
async fn connect_as_reader(login: &Target, member: MemberId) -> Result<Source, EngineError> {
    if LoginPrivileges::ask(&mut login.connect(&step()).await?, &step()).await?.is_limited() {
        return Source::connect(login).await;
    }
    let name = format!("regent_read_{}", member.0);
    let account = TaskAccount(&name, "%");
    let source = async { Source::connect(&account.create(login, &[READ]).await?).await }.await;
    account.remove(login).await.and(source)
}

/// Takes the snapshot without a lock, and returns its GTID position.
async fn snapshot(source: &mut Source) -> Result<String, EngineError> {
    source.begin(&step()).await?;
    let status =
        source.rows.rows(&step(), "SHOW STATUS LIKE 'binlog_snapshot_file'; SHOW STATUS LIKE 'binlog_snapshot_position'").await?;
    let place: Vec<String> = status.iter().map(|row| literal(row.text("Value"))).collect();
    let position = names(&mut source.catalog, &format!("SELECT BINLOG_GTID_POS({})", place.join(", "))).await?.concat();
    if position.is_empty() {
        return Err(EngineError::new(DOING, Fault::Server, "the source server does not tell the GTID position of its snapshot"));
    }
    Ok(position)
}

/// The settings of the server that reads: all its files lie in the new directory.
fn reader(config: &Config) -> Config {
    let mut reader = Config {
        data_dir: copy_dir(config),
        // No router leads a client there.
        port: config.admin_port,
        application: None,
        database: None,
        root_password: None,
        init_scripts: None,
        wire: Arc::default(),
        ..config.clone()
    };
    reader.server_settings.retain(|(name, _)| !external_files::leads_elsewhere(EngineKind::Mariadb, name));
    reader
}

fn socket(config: &Config) -> std::path::PathBuf {
    config.run_dir.join("copy.sock")
}

fn job(reader: &Config, (place, anchors): (&Place, Option<String>), dump: Vec<String>) -> Job {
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
        FileContent { path: finish, text: dump::READY.to_owned() },
    ];
    secrets.extend(anchors.map(|text| FileContent { path: ca, text }));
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
        "RESET SLAVE ALL;\nDELETE FROM mysql.global_priv WHERE User LIKE 'regent%';\nFLUSH PRIVILEGES;\n{}{}{own}SHUTDOWN",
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
        let Job::Tool { args, secrets, .. } = job(&reader, (&place(), None), what) else { panic!("a tool") };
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
            let Job::Tool { secrets, .. } = job(&reader(&config(&[])), from, Vec::new()) else { panic!("a tool") };
            secrets
        };
        assert!(secrets(None)[0].text.contains("\nloose-disable-ssl-verify-server-cert\n"));
        let with = secrets(Some("ca"));
        assert!(with.len() == 4 && with[0].text.contains("\nssl-verify-server-cert\n") && with[3].text == "ca");
    }
}
