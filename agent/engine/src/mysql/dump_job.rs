//! Options for the dump program and for the server that loads the dump: see [`super::dump`].

use std::path::Path;

use regent_core::MemberId;
use regent_supervisor::protocol::{FileContent, Job, Tool};

use super::reclone::COPY;
use super::{AGENT, Mysql, settings};
use crate::external::Place;
use crate::mysql_family::dump::{READY, login_file};

pub(super) const LEFT_OUT: &str = "('mysql','information_schema','performance_schema','sys')";

/// For the server that reads the dump: whatever people have set, it is theirs when they are there.
const READER: [&str; 13] = [
    "--skip-log-bin",
    // People's events would change the copy.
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
    // The whole copy is worth nothing before its server has stopped in order.
    "--innodb-flush-log-at-trx-commit=0",
    "--max-allowed-packet=1073741824",
];

impl Mysql {
    /// Arguments of the server that reads it.
    pub(super) fn reader(&self, new: &Path) -> Vec<String> {
        let mut args = settings::copier_arguments(&self.config, &new.to_string_lossy());
        args.extend(READER.map(str::to_owned));
        args
    }

    pub(super) fn dump_job(&self, place: &Place, what: Vec<String>, new: &Path) -> Job {
        let files = ["copy-source.cnf", "copy-own.cnf", "copy-finish.sql"].map(|name| self.run_file(name));
        let anchors = self.config.wire.anchors(MemberId::OUTSIDE);
        let ca = self.run_file("copy-source-ca.pem");
        let tls = match &anchors {
            Some(_) => format!("ssl-mode=VERIFY_IDENTITY\nssl-ca={}\n", ca.display()),
            // As the agent's own sessions: by TLS where that can be, else the password goes encrypted.
            None => "get-server-public-key=ON\n".to_owned(),
        };
        let source = login_file((place.login.as_str(), &place.password), (place.host.as_str(), place.port), &tls);
        let own = (AGENT, &self.config.admin_password);
        let own = login_file(own, ("127.0.0.1", self.config.admin_port), "ssl-mode=REQUIRED\nmax-allowed-packet=1073741824\n");
        let texts = [source, own, READY.to_owned()];
        let mut secrets: Vec<FileContent> =
            files.iter().cloned().zip(texts).map(|(path, text)| FileContent { path, text }).collect();
        secrets.extend(anchors.map(|text| FileContent { path: ca, text }));
        let dump: Vec<String> = ["--set-gtid-purged=OFF".to_owned()].into_iter().chain(what).collect();
        let mut args: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        args.push(dump.len().to_string());
        args.extend(dump);
        args.extend(self.reader(new));
        let timeout_ms = u64::try_from(COPY.as_millis()).unwrap_or(u64::MAX);
        Job::Tool { tool: Tool::CopyBySql, args, env: Vec::new(), secrets, stdout: None, stdin: None, timeout_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;
    use crate::config::tests::config;

    #[test]
    fn the_reader_has_its_files_in_the_new_directory() {
        let config = crate::Config {
            admin_port: 33062,
            ..config(&[("innodb_log_group_home_dir", "/fast"), ("lower_case_table_names", "1")])
        };
        let mysql = Mysql::new(config).expect("an engine");
        let (login, password) = ("mover".to_owned(), Secret::new("a\"b\\c#d"));
        let place = Place { host: "old".to_owned(), port: 3306, login, password, is_site: false, closed_by_hand: false };
        let what = ["--databases", "--", "mysql", "shop"].map(str::to_owned).to_vec();
        let job = mysql.dump_job(&place, what, Path::new("/data.new"));
        let Job::Tool { args, secrets, .. } = job else { panic!("a tool") };
        let count: usize = args[3].parse().expect("a number");
        assert_eq!(&args[4 + count - 2..4 + count], ["mysql", "shop"]);
        let server = &args[4 + count..];
        assert!(server.contains(&"--datadir=/data.new".to_owned()) && server.contains(&"--lower-case-table-names=1".to_owned()));
        assert!(!server.iter().any(|arg| arg.contains("/fast")), "{server:?}");
        assert!(secrets[0].text.contains("password=\"a\\\"b\\\\c#d\"\n") && secrets[2].text == crate::mysql_family::dump::READY);
    }
}
