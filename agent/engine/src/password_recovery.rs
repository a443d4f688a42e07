//! Recovery from lost passwords: a one-time start that resets them to the configured ones.
//!
//! MySQL and MariaDB run an init file before they accept connections, without binary logging. PostgreSQL trusts the agent on the
//! member's private socket until a promotion has written the passwords.

use std::collections::BTreeSet;

use regent_supervisor::protocol::{FileContent, Start};

use crate::config::{Config, Secret};
use crate::mysql_family::session::literal;

/// The statements, in the data directory: emptied when the server answers, gone at the next start.
pub(crate) const FILE: &str = "regent-accounts.sql";

/// Of every member, and of whoever takes copies.
const MEMBERS: &str = "^regent_(clone|m[0-9]+(_async)?)$";

/// A start that replaces lost passwords.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Renewal {
    /// Instead of the usual start.
    pub start: Start,
    /// Written into the data directory once the server answers.
    pub after: Vec<FileContent>,
}

/// How a server of MySQL's family is told a password.
pub(crate) struct Dialect {
    /// Of Regent's own accounts.
    pub(crate) login: fn(&Secret) -> String,
    /// Of people's accounts.
    pub(crate) login_of_people: fn(&Secret) -> String,
    /// What keeps the agent itself from writing.
    pub(crate) read_only: &'static str,
    /// A statement before the accounts and one after them: for policies that would refuse a password.
    pub(crate) policies: [&'static str; 2],
}

// === impl Dialect ===

impl Dialect {
    /// `start` with the file of statements. `made`: see [`crate::traits::Accounts::renew`].
    pub(crate) fn renewal(&self, config: &Config, made: &Secret, mut start: Start) -> Renewal {
        start.files.push(FileContent { path: FILE.into(), text: self.statements(config, made) });
        start.args.push(format!("--init-file={}", config.data_dir.join(FILE).display()));
        Renewal { start, after: vec![FileContent { path: FILE.into(), text: String::new() }] }
    }

    /// One a line. An error would end the server: nothing here depends on what is there.
    fn statements(&self, config: &Config, made: &Secret) -> String {
        let login = (self.login)(&config.admin_password);
        let mut lines = vec![
            "SET SESSION sql_mode = '', sql_log_bin = 0, group_concat_max_len = 1048576".to_owned(),
            format!("SET GLOBAL {} = OFF", self.read_only),
            "SET GLOBAL read_only = OFF".to_owned(),
            self.policies[0].to_owned(),
        ];
        for host in ["127.0.0.1", "localhost"] {
            lines.push(format!("CREATE USER IF NOT EXISTS 'regent'@'{host}' {login}"));
            lines.push(format!("ALTER USER 'regent'@'{host}' {login} PASSWORD EXPIRE NEVER ACCOUNT UNLOCK"));
            lines.push(format!("GRANT ALL ON *.* TO 'regent'@'{host}' WITH GRANT OPTION"));
        }
        lines.push(format!("ALTER USER IF EXISTS 'regent_check'@'127.0.0.1' {login}"));
        let each = literal(&format!(" {}", (self.login)(&config.replication_password)));
        lines.push(format!(
            "SET @members = (SELECT GROUP_CONCAT(QUOTE(user), '@', QUOTE(host), {each}) FROM mysql.user WHERE user REGEXP '{MEMBERS}')"
        ));
        lines.push("SET @members = COALESCE(CONCAT('ALTER USER ', @members, ' PASSWORD EXPIRE NEVER'), 'DO 0')".to_owned());
        lines.extend(["PREPARE members FROM @members", "EXECUTE members", "DEALLOCATE PREPARE members"].map(str::to_owned));
        for (user, host, password) in people(config).filter(|(_, _, password)| *password == made) {
            let (name, login) = (format!("{}@{}", literal(user), literal(host)), (self.login_of_people)(password));
            lines.push(format!("ALTER USER IF EXISTS {name} {login}"));
        }
        lines.push(self.policies[1].to_owned());
        lines.push(format!("SET GLOBAL {} = ON", self.read_only));
        lines.iter().map(|line| line.replace('\r', "\\r") + ";\n").collect()
    }
}

/// Accounts of people's that are made with the first database.
fn people(config: &Config) -> impl Iterator<Item = (&str, &str, &Secret)> {
    let application = config.application.iter().map(|application| (&*application.user, "%", &application.password));
    let hosts = BTreeSet::from(["localhost", &*config.root_host]);
    application.chain(
        config.root_password.iter().flat_map(move |password| hosts.clone().into_iter().map(move |host| ("root", host, password))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Application;
    use crate::config::tests::config;

    const PLAIN: Dialect = Dialect {
        login: |password| format!("BY {}", literal(password.reveal())),
        login_of_people: |password| format!("BY {}", literal(password.reveal())),
        read_only: "super_read_only",
        policies: ["DO 0"; 2],
    };

    #[test]
    fn only_who_has_the_password_that_was_made_for_the_cluster_gets_the_new_one() {
        let application = |password: &str| Application {
            user: "o'neil".to_owned(),
            password: Secret::new(password),
            database: "d".to_owned(),
            owner: None,
            reader: None,
        };
        let with = |password| {
            let config = Config { application: Some(application(password)), ..config(&[]) };
            PLAIN.statements(&config, &Secret::new("made"))
        };
        assert!(with("made").contains("ALTER USER IF EXISTS 'o''neil'@'%' BY 'made';"));
        assert!(!with("their own").contains("neil"));
    }

    #[test]
    fn the_file_is_named_to_the_server_and_holds_no_password_once_it_answers() {
        let renewal = PLAIN.renewal(&config(&[]), &Secret::new("made"), Start::default());
        assert_eq!(renewal.start.args, ["--init-file=/data/regent-accounts.sql"]);
        assert!(renewal.start.files[0].text.contains("'admin'") && renewal.after[0].text.is_empty());
        assert_eq!(renewal.start.files[0].path, renewal.after[0].path);
    }
}
