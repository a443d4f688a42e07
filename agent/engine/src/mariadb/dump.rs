//! Logical copy of a source server whose files are inaccessible. A consistent dump is loaded into a new directory while writes
//! continue.
//!
//! ```text
//!   <data>.new:  system tables ─► temporary server ◄── copy, compare ── source server
//!                                   └ Regent's accounts, and gtid_slave_pos as the start of replication
//! ```
//!
//! The dump is of one snapshot with a known GTID. Accounts are copied as rows of the grant tables, not recreated by statements.

use std::sync::Arc;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::copy::{COPY_TIMEOUT, REMOVE_TIMEOUT, copy_dir, install_db, run_job, tool_job};
use super::{accounts, launch};
use crate::bootstrap::option_file;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::external::SourceEndpoint;
use crate::host::Host;
use crate::mysql_family::copy::{Sink, Source, query_first_column, statement_call};
use crate::mysql_family::dump::{ACTION, QUERY_TIMEOUT, login_file};
use crate::mysql_family::privileges::LoginPrivileges;
use crate::mysql_family::session::{Call, Target, literal};
use crate::mysql_family::task_account::{READ_GRANTS, TaskAccount, VIEW_CREATOR, VIEW_GRANTS};
use crate::mysql_family::{dump, external_files, is_regent_account};

const KIND: EngineKind = EngineKind::Mariadb;

const EXCLUDED_SCHEMAS: &str = "('mysql','information_schema','performance_schema','sys','regent')";
/// A copy of another Regent cluster includes the `regent` schema, because that cluster's primaries keep updating its rows.
const EXCLUDED_FOR_REGENT_SOURCE: &str = "('mysql','information_schema','performance_schema','sys')";

/// Options of the temporary server that loads the dump. They override the user's parameters only during the load.
const LOADER_OPTIONS: [&str; 14] = [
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
    // Commits need no flush, because the copy is valid only after a clean shutdown anyway.
    "--innodb-flush-log-at-trx-commit=0",
    "--max-allowed-packet=1073741824",
    "--loose-strict-password-validation=OFF",
    "--wait-timeout=604800",
];

/// Copies the source server into `<data>.new`. Does not replace the data directory with the copy.
pub(super) async fn copy_source(
    host: &dyn Host,
    config: &Config,
    endpoint: &SourceEndpoint,
    source: &Target,
    members: &[MemberId],
) -> Result<(), EngineError> {
    let call = Call::new(ACTION, QUERY_TIMEOUT);
    let mut session = source.connect(&call).await?;
    let version = session.row(&call, "SELECT @@version AS version").await?.unwrap_or_default();
    dump::check_versions(host, KIND, version.text("version")).await?;
    let bytes = dump::tablespace_bytes(&mut session, &call, KIND).await?;
    let excluded = if endpoint.is_site { EXCLUDED_FOR_REGENT_SOURCE } else { EXCLUDED_SCHEMAS };
    let dump_args = dump::system_table_args(&mut session).await?;
    drop(session);
    if dump::copy_exists(host, bytes).await? {
        return Ok(());
    }
    external_files::check_dirs(host, config, ACTION).await?;
    run_job(host, ACTION, Job::PrepareNew, REMOVE_TIMEOUT).await?;
    let loader = loader_config(config);
    install_db(host, &loader, ACTION, accounts::agent_only_sql(&loader)).await?;
    let from = (endpoint, config.wire.anchors(MemberId::SOURCE));
    let local = Target::new("127.0.0.1", loader.port, accounts::ADMIN, &loader.admin_password).without_tls();
    let load = Box::pin(async {
        let mut sink = dump::connect_when_ready(&local).await?;
        let mut source = connect_as_reader(source, config.member).await?;
        let position = begin_snapshot(&mut source).await?;
        for placeholder in dump::definer_placeholders(&mut source.catalog_session, excluded).await? {
            if sink.run(&format!("SHOW GRANTS FOR {}", placeholder.account)).await.is_err() {
                sink.run(&placeholder.create_sql.join("; ")).await?;
            }
        }
        let creator = VIEW_CREATOR.create(KIND, &local, &[VIEW_GRANTS]).await?;
        let views = dump::copy_server(&mut source, &mut sink, excluded).await?;
        dump::create_programs(views, &mut Sink::connect(&creator, None).await?).await?;
        sink.run(&format!("SET GLOBAL gtid_slave_pos = {}; {}", literal(&position), finish_sql(&loader, members))).await
    });
    dump::run_import(host, dump_job(&loader, from, dump_args), (&local, KIND, bytes), load).await?;
    external_files::relocate(host, config, ACTION).await?;
    host.report_progress(1.0, "the copy is complete");
    Ok(())
}

/// Connects to the source server to read its data. If `login` is a superuser, uses a temporary read-only account instead. That
/// account is dropped right after connecting, so nothing stays on the source. Its open sessions keep working.
async fn connect_as_reader(login: &Target, member: MemberId) -> Result<Source, EngineError> {
    if LoginPrivileges::read(&mut login.connect(&statement_call()).await?, &statement_call()).await?.lacks_super() {
        return Source::connect(login).await;
    }
    let name = format!("regent_read_{}", member.0);
    let account = TaskAccount(&name, "%");
    let source =
        async { Source::connect(&account.create(regent_core::EngineKind::Mariadb, login, &[READ_GRANTS]).await?).await }.await;
    account.remove(login).await.and(source)
}

/// Takes the snapshot without a lock, and returns its GTID position.
async fn begin_snapshot(source: &mut Source) -> Result<String, EngineError> {
    source.begin_snapshot(&statement_call()).await?;
    let status = source
        .snapshot_session
        .rows(&statement_call(), "SHOW STATUS LIKE 'binlog_snapshot_file'; SHOW STATUS LIKE 'binlog_snapshot_position'")
        .await?;
    let file_pos: Vec<String> = status.iter().map(|row| literal(row.text("Value"))).collect();
    let position = query_first_column(&mut source.catalog_session, &format!("SELECT BINLOG_GTID_POS({})", file_pos.join(", ")))
        .await?
        .concat();
    if position.is_empty() {
        return Err(EngineError::new(
            ACTION,
            Fault::Server,
            "the source server does not report the GTID position of its snapshot",
        ));
    }
    Ok(position)
}

/// The configuration of the temporary server, which keeps all its files in the new directory.
fn loader_config(config: &Config) -> Config {
    let mut loader = Config {
        data_dir: copy_dir(config),
        // Listen on the admin port, to which no router sends clients.
        port: config.admin_port,
        application: None,
        database: None,
        root_password: None,
        init_scripts: None,
        wire: Arc::default(),
        ..config.clone()
    };
    loader.server_settings.retain(|(name, _)| !external_files::is_external_path(EngineKind::Mariadb, name));
    loader
}

fn socket(config: &Config) -> std::path::PathBuf {
    config.run_dir.join("copy.sock")
}

fn dump_job(loader: &Config, (endpoint, ca_pem): (&SourceEndpoint, Option<String>), dump_args: Vec<String>) -> Job {
    let run_dir = &loader.run_dir;
    let files = ["copy-source.cnf", "copy-own.cnf", "copy-finish.sql"].map(|name| run_dir.join(name));
    let ca = run_dir.join("copy-source-ca.pem");
    let [source, local, finish] = files.clone();
    // Without a CA, the source's certificate is not verified, just as in replication.
    let tls = match &ca_pem {
        Some(_) => format!("ssl-ca={}\nssl-verify-server-cert\n", ca.display()),
        None => "loose-disable-ssl-verify-server-cert\n".to_owned(),
    };
    let source_text = login_file((endpoint.login.as_str(), &endpoint.password), (endpoint.host.as_str(), endpoint.port), &tls);
    let local_text =
        option_file(loader, "client", &socket(loader).display().to_string()) + "skip-ssl\nmax-allowed-packet=1073741824\n";
    let mut secrets = vec![
        FileContent { path: source, text: source_text },
        FileContent { path: local, text: local_text + "default-character-set=utf8mb4\n" },
        FileContent { path: finish, text: dump::SIGNAL_READY_SQL.to_owned() },
    ];
    secrets.extend(ca_pem.map(|text| FileContent { path: ca, text }));
    let mut args: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    args.push(dump_args.len().to_string());
    args.extend(dump_args);
    args.extend(launch::start_for_setup(loader).args);
    args.extend(LOADER_OPTIONS.map(str::to_owned));
    args.push(format!("--tmpdir={}", run_dir.display()));
    args.push(format!("--socket={}", socket(loader).display()));
    args.push(format!("--pid-file={}", run_dir.join("copy.pid").display()));
    let mut job = tool_job(Tool::CopyBySql, args, COPY_TIMEOUT);
    if let Job::Tool { secrets: job_secrets, .. } = &mut job {
        *job_secrets = secrets;
    }
    job
}

/// Runs after the load: recreates Regent's accounts, so that members can log in as they did on the source, and shuts down.
fn finish_sql(config: &Config, members: &[MemberId]) -> String {
    let grants: String = members.iter().map(|member| accounts::member_sql(config, *member)).collect();
    format!(
        "RESET SLAVE ALL;\nDELETE FROM mysql.global_priv WHERE {};\nFLUSH PRIVILEGES;\n{}{}{grants}SHUTDOWN",
        is_regent_account("user"),
        accounts::agent_sql(config),
        accounts::CREATE_TABLES,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    fn endpoint() -> SourceEndpoint {
        let (login, password) = ("mover".to_owned(), Secret::new("a\"b\\c#d"));
        SourceEndpoint { host: "old".to_owned(), port: 3306, login, password, is_site: false, closed_by_hand: false }
    }

    #[test]
    fn dump_job_passes_the_dump_argument_count_and_loads_into_the_new_data_directory() {
        let config = config(&[("innodb_log_group_home_dir", "/fast"), ("lower_case_table_names", "1")]);
        let loader = loader_config(&config);
        let dump_args = ["--databases", "--", "mysql", "shop"].map(str::to_owned).to_vec();
        let Job::Tool { args, secrets, .. } = dump_job(&loader, (&endpoint(), None), dump_args) else { panic!("not a tool") };
        let count: usize = args[3].parse().expect("a number");
        assert_eq!(&args[4 + count - 2..4 + count], ["mysql", "shop"]);
        let server = &args[4 + count..];
        assert!(server.contains(&"--datadir=/data.new".to_owned()) && server.contains(&"--lower_case_table_names=1".to_owned()));
        assert!(!server.iter().any(|arg| arg.contains("/fast")), "{server:?}");
        assert_eq!(secrets.len(), 3);
    }

    #[test]
    fn source_is_verified_if_a_ca_is_configured() {
        let secrets = |ca: Option<&str>| {
            let from = (&endpoint(), ca.map(str::to_owned));
            let Job::Tool { secrets, .. } = dump_job(&loader_config(&config(&[])), from, Vec::new()) else {
                panic!("not a tool")
            };
            secrets
        };
        assert!(secrets(None)[0].text.contains("\nloose-disable-ssl-verify-server-cert\n"));
        let with_ca = secrets(Some("ca"));
        assert!(with_ca.len() == 4 && with_ca[0].text.contains("\nssl-verify-server-cert\n") && with_ca[3].text == "ca");
    }
}
