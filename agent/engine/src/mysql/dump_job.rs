//! Options for the dump program and for the server that loads the dump: see [`super::dump`].

use std::path::Path;

use regent_core::MemberId;
use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::reclone::COPY_TIMEOUT;
use super::{AGENT, Mysql, settings};
use crate::external::SourceEndpoint;
use crate::mysql_family::dump::{SIGNAL_READY_SQL, login_file};

pub(super) const SYSTEM_DATABASES: &str = "('mysql','information_schema','performance_schema','sys')";

/// Options of the temporary server that loads the dump. They override the user's parameters only during the load.
const LOADER_OPTIONS: [&str; 13] = [
    "--skip-log-bin",
    // The user's scheduled events would change the copy.
    "--event-scheduler=OFF",
    "--super-read-only=OFF",
    "--read-only=OFF",
    "--init-connect=",
    "--autocommit=ON",
    "--completion-type=NO_CHAIN",
    "--innodb-strict-mode=OFF",
    "--sql-require-primary-key=OFF",
    "--loose-sql-generate-invisible-primary-key=OFF",
    "--loose-restrict-fk-on-non-standard-key=OFF",
    // Commits need no flush, because the copy is used only after a clean shutdown.
    "--innodb-flush-log-at-trx-commit=0",
    "--max-allowed-packet=1073741824",
];

impl Mysql {
    pub(super) fn loader_args(&self, new_dir: &Path) -> Vec<String> {
        let mut args = settings::recipient_args(&self.admin.live.desired(), &new_dir.to_string_lossy());
        args.extend(LOADER_OPTIONS.map(str::to_owned));
        args
    }

    pub(super) fn dump_job(&self, endpoint: &SourceEndpoint, dump_args: Vec<String>, new_dir: &Path) -> Job {
        let files = ["copy-source.cnf", "copy-own.cnf", "copy-finish.sql"].map(|name| self.run_file(name));
        let ca_pem = self.config.wire.anchors(MemberId::SOURCE);
        let ca = self.run_file("copy-source-ca.pem");
        let tls = match &ca_pem {
            Some(_) => format!("ssl-mode=VERIFY_IDENTITY\nssl-ca={}\n", ca.display()),
            // Like the agent's sessions, uses TLS if available, and otherwise encrypts only the password.
            None => "get-server-public-key=ON\n".to_owned(),
        };
        let source = login_file((endpoint.login.as_str(), &endpoint.password), (endpoint.host.as_str(), endpoint.port), &tls);
        let local = (AGENT, &self.config.admin_password);
        let local =
            login_file(local, ("127.0.0.1", self.config.admin_port), "ssl-mode=REQUIRED\nmax-allowed-packet=1073741824\n");
        let texts = [source, local, SIGNAL_READY_SQL.to_owned()];
        let mut secrets: Vec<FileContent> =
            files.iter().cloned().zip(texts).map(|(path, text)| FileContent { path, text }).collect();
        secrets.extend(ca_pem.map(|text| FileContent { path: ca, text }));
        let dump: Vec<String> = ["--set-gtid-purged=OFF".to_owned()].into_iter().chain(dump_args).collect();
        let mut args: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        args.push(dump.len().to_string());
        args.extend(dump);
        args.extend(self.loader_args(new_dir));
        let timeout_ms = u64::try_from(COPY_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        Job::Tool { tool: Tool::CopyBySql, args, env: Vec::new(), secrets, stdout: None, stdin: None, timeout_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    #[test]
    fn dump_loading_server_keeps_all_files_in_the_new_directory() {
        let config = crate::Config {
            admin_port: 33062,
            ..config(&[("innodb_log_group_home_dir", "/fast"), ("lower_case_table_names", "1")])
        };
        let mysql = Mysql::new(config).expect("an engine");
        let (login, password) = ("mover".to_owned(), Secret::new("a\"b\\c#d"));
        let endpoint =
            SourceEndpoint { host: "old".to_owned(), port: 3306, login, password, is_site: false, closed_by_hand: false };
        let dump_args = ["--databases", "--", "mysql", "shop"].map(str::to_owned).to_vec();
        let job = mysql.dump_job(&endpoint, dump_args, Path::new("/data.new"));
        let Job::Tool { args, secrets, .. } = job else { panic!("not a tool job") };
        let count: usize = args[3].parse().expect("a number");
        assert_eq!(&args[4 + count - 2..4 + count], ["mysql", "shop"]);
        let server = &args[4 + count..];
        assert!(server.contains(&"--datadir=/data.new".to_owned()) && server.contains(&"--lower-case-table-names=1".to_owned()));
        assert!(!server.iter().any(|arg| arg.contains("/fast")), "{server:?}");
        assert!(
            secrets[0].text.contains("password=\"a\\\"b\\\\c#d\"\n")
                && secrets[2].text == crate::mysql_family::dump::SIGNAL_READY_SQL
        );
    }
}
