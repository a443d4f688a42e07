//! Recovery from lost passwords: a one-time start that resets them to the configured ones.
//!
//! MySQL and MariaDB run an init file before they accept connections, without binary logging. PostgreSQL trusts the agent on the
//! member's private socket until a promotion has written the passwords.

use std::collections::BTreeSet;

use regent_supervisor::protocol::{FileContent, Start};

use crate::config::{Config, Secret};
use crate::mysql_family::session::literal;

/// The init file, in the data directory. It is emptied once the server is up, and removed at the next start.
pub(crate) const INIT_FILE: &str = "regent-accounts.sql";

/// Matches the members' replication accounts and the clone account.
pub(crate) const MEMBER_ACCOUNTS: &str = "^regent_(clone|m[0-9]+(_async)?)$";

/// A server start that resets lost passwords.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PasswordReset {
    /// Replaces the normal start request.
    pub start: Start,
    /// Files to write into the data directory after startup, once the server accepts connections.
    pub after: Vec<FileContent>,
}

/// The SQL that differs between MySQL and MariaDB when passwords are reset.
pub(crate) struct Dialect {
    /// The authentication clause for Regent's accounts.
    pub(crate) auth_clause: fn(&Secret) -> String,
    /// The statements that set the password of a user account, given as its name and host.
    pub(crate) user_sql: fn((&str, &str), &Secret) -> Vec<String>,
    /// The read-only variable that also blocks the agent's writes.
    pub(crate) read_only_variable: &'static str,
    /// Statements to run before and after the reset, so that password policies do not reject a password.
    pub(crate) policy_bypass_sql: [&'static str; 2],
}

impl Dialect {
    /// Adds the init file to `start`. `generated` is the generated application password: see
    /// [`crate::traits::Accounts::password_reset_start`].
    pub(crate) fn password_reset(&self, config: &Config, generated: &Secret, mut start: Start) -> PasswordReset {
        start.files.push(FileContent { path: INIT_FILE.into(), text: self.init_file_sql(config, generated) });
        start.args.push(format!("--init-file={}", config.data_dir.join(INIT_FILE).display()));
        PasswordReset { start, after: vec![FileContent { path: INIT_FILE.into(), text: String::new() }] }
    }

    /// The init file, one statement per line. An error would stop the server, so no statement assumes that an account exists.
    fn init_file_sql(&self, config: &Config, generated: &Secret) -> String {
        let auth = (self.auth_clause)(&config.admin_password);
        let mut lines = vec![
            "SET SESSION sql_mode = '', sql_log_bin = 0, group_concat_max_len = 1048576".to_owned(),
            format!("SET GLOBAL {} = OFF", self.read_only_variable),
            "SET GLOBAL read_only = OFF".to_owned(),
            self.policy_bypass_sql[0].to_owned(),
        ];
        for host in ["127.0.0.1", "localhost"] {
            lines.push(format!("CREATE USER IF NOT EXISTS 'regent'@'{host}' {auth}"));
            lines.push(format!("ALTER USER 'regent'@'{host}' {auth} PASSWORD EXPIRE NEVER ACCOUNT UNLOCK"));
            lines.push(format!("GRANT ALL ON *.* TO 'regent'@'{host}' WITH GRANT OPTION"));
        }
        lines.push(format!("ALTER USER IF EXISTS 'regent_check'@'127.0.0.1' {auth}"));
        let member_auth = literal(&format!(" {}", (self.auth_clause)(&config.replication_password)));
        lines.push(format!(
            "SET @members = (SELECT GROUP_CONCAT(QUOTE(user), '@', QUOTE(host), {member_auth}) FROM mysql.user WHERE user REGEXP '{MEMBER_ACCOUNTS}')"
        ));
        lines.push("SET @members = COALESCE(CONCAT('ALTER USER ', @members, ' PASSWORD EXPIRE NEVER'), 'DO 0')".to_owned());
        lines.extend(["PREPARE members FROM @members", "EXECUTE members", "DEALLOCATE PREPARE members"].map(str::to_owned));
        for (user, host, password) in user_accounts(config).filter(|(_, _, password)| *password == generated) {
            lines.extend((self.user_sql)((user, host), password));
        }
        lines.push(self.policy_bypass_sql[1].to_owned());
        lines.push(format!("SET GLOBAL {} = ON", self.read_only_variable));
        lines.iter().map(|line| line.replace('\r', "\\r") + ";\n").collect()
    }
}

/// The user accounts that bootstrap creates: name, host and password.
fn user_accounts(config: &Config) -> impl Iterator<Item = (&str, &str, &Secret)> {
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
        auth_clause: |password| format!("BY {}", literal(password.reveal())),
        user_sql: |(user, host), password| {
            vec![format!("ALTER USER IF EXISTS {}@{} BY {}", literal(user), literal(host), literal(password.reveal()))]
        },
        read_only_variable: "super_read_only",
        policy_bypass_sql: ["DO 0"; 2],
    };

    #[test]
    fn only_user_accounts_with_the_generated_password_are_reset() {
        let application = |password: &str| Application {
            user: "o'neil".to_owned(),
            password: Secret::new(password),
            database: "d".to_owned(),
            owner: None,
            reader: None,
        };
        let sql_for = |password| {
            let config = Config { application: Some(application(password)), ..config(&[]) };
            PLAIN.init_file_sql(&config, &Secret::new("made"))
        };
        assert!(sql_for("made").contains("ALTER USER IF EXISTS 'o''neil'@'%' BY 'made';"));
        assert!(!sql_for("their own").contains("neil"));
    }

    #[test]
    fn init_file_is_passed_to_the_server_and_emptied_after_start() {
        let reset = PLAIN.password_reset(&config(&[]), &Secret::new("made"), Start::default());
        assert_eq!(reset.start.args, ["--init-file=/data/regent-accounts.sql"]);
        assert!(reset.start.files[0].text.contains("'admin'") && reset.after[0].text.is_empty());
        assert_eq!(reset.start.files[0].path, reset.after[0].path);
    }
}
