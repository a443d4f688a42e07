//! Accounts and Regent's own tables: made without a trace in the GTID history.
//!
//! * `regent`: the agent's own, from 127.0.0.1 and the socket only;
//! * `regent_m<ID>`: one a member, so that the primary can lock one member out;
//! * `root`: the user's, where a password is given; cannot pass the fences;
//! * `regent_check`: reads rows for consistency checks; an older cluster gets it through the binlog;
//! * `regent_clone`: takes copies, also for a member that is locked out.
//!
//! Regent's accounts are created from password hashes and never expire, so no password policy, present or future, can reject
//! them.
//!
//! The replication accounts lack `CONNECTION_ADMIN` on purpose: `offline_mode` ends their streams, so that a fenced
//! primary cannot be acknowledged any more, and a leaked password of theirs kills nothing.

use regent_core::{MemberId, server_settings};

use super::hash;
use crate::config::{Config, Secret, replication_account};
use crate::mysql_family::session::{identifier, literal};
use crate::password_recovery::Dialect;
use crate::{user_accounts, verify};

/// The account that copies are taken by.
pub(super) const CLONE_ACCOUNT: &str = "regent_clone";

/// Whoever still knows the old password of a person's account gets in, too.
pub(super) const DIALECT: Dialect = Dialect {
    login: own_login,
    login_of_people: |password| format!("IDENTIFIED BY {} RETAIN CURRENT PASSWORD", literal(password.reveal())),
    read_only: "super_read_only",
    // None looks into a hash.
    policies: ["DO 0"; 2],
};

/// What `probe_write` writes.
pub(super) const PROBE: &str = "INSERT INTO regent.probe (id, at) VALUES (1, NOW(6)) ON DUPLICATE KEY UPDATE at = NOW(6)";

/// The binlogged marker: acknowledged like any commit of a client's.
pub(super) const MARKER: &str = "INSERT INTO regent.marker (id, at) VALUES (1, NOW(6)) ON DUPLICATE KEY UPDATE at = NOW(6)";

/// Statements for the very first start, one a line (the form that `--init-file` wants).
/// `owner`: the password with which the scripts of that start log in.
pub(super) fn first_start(config: &Config, members: &[MemberId], owner: &Secret) -> String {
    let mut lines = agent(config);
    lines.extend(config.root_password.iter().flat_map(|password| root(password, &config.root_host)));
    lines.extend(own(config, members));
    lines.extend(check_account(&config.admin_password));
    if let Some(database) = config.first_database() {
        lines.push(format!("CREATE DATABASE IF NOT EXISTS {}{}", identifier(database), text_settings(config)));
    }
    if let Some(application) = &config.application {
        lines.push(create(&application.user, "%", &application.password));
        // In a grant an underscore in a database's name is a wildcard.
        let database = application.database.replace('\\', "\\\\").replace('_', "\\_").replace('%', "\\%");
        let grant = |rights: &str, user: &str| format!("GRANT {rights} ON {}.* TO {}@'%'", identifier(&database), literal(user));
        lines.push(grant(application.owner.as_ref().map_or("ALL", |_| user_accounts::WRITES), &application.user));
        for (user, password, rights) in user_accounts::beside(application, owner) {
            lines.extend([create(user, "%", &password), grant(rights, user)]);
        }
    }
    file(&lines)
}

/// Members' accounts and Regent's tables; safe to repeat.
pub(super) fn own(config: &Config, members: &[MemberId]) -> Vec<String> {
    let mut lines: Vec<String> = members.iter().flat_map(|member| replication(*member, &config.replication_password)).collect();
    lines.push(create_own(CLONE_ACCOUNT, "%", &config.replication_password));
    lines.push(format!("GRANT BACKUP_ADMIN ON *.* TO '{CLONE_ACCOUNT}'@'%'"));
    lines.push("CREATE DATABASE IF NOT EXISTS regent".to_owned());
    lines.extend(["probe", "marker"].map(|table| {
        format!("CREATE TABLE IF NOT EXISTS regent.{table} (id TINYINT PRIMARY KEY, at TIMESTAMP(6) NOT NULL) ENGINE=InnoDB")
    }));
    lines
}

/// The read-only account, with the agent's password. It uses the admin port, so it takes no connection from clients.
pub(crate) fn check_account(password: &Secret) -> [String; 3] {
    let name = format!("'{}'@'127.0.0.1'", verify::ACCOUNT);
    [
        format!("DROP USER IF EXISTS {name}"),
        create_own(verify::ACCOUNT, "127.0.0.1", password),
        format!("GRANT SELECT, SERVICE_CONNECTION_ADMIN ON *.* TO {name}"),
    ]
}

/// Statements for a scratch server that only the agent talks to.
pub(super) fn scratch(config: &Config) -> String {
    file(&agent(config))
}

/// A member's replication account, unlocked, with this password; safe to repeat.
pub(super) fn replication(member: MemberId, password: &Secret) -> Vec<String> {
    let name = replication_account(member);
    vec![create_own(&name, "%", password), format!("GRANT REPLICATION SLAVE ON *.* TO '{name}'@'%'")]
}

/// The same where the login may grant little more, with a `remark` by which the account is known again.
pub(super) fn remarked(member: MemberId, password: &Secret, remark: &str) -> Vec<String> {
    let mut lines = replication(member, password);
    lines[0] += &format!(" COMMENT {}", literal(remark));
    lines
}

/// What would pass our fences: `read_only`, `offline_mode`, the binlog, the receiver.
const BEYOND_FENCES: &str = "CONNECTION_ADMIN, SYSTEM_VARIABLES_ADMIN, SESSION_VARIABLES_ADMIN, REPLICATION_SLAVE_ADMIN, SUPER";

/// The superuser of the image's users: everything but what would pass the fences.
fn root(password: &Secret, host: &str) -> Vec<String> {
    let login = format!("IDENTIFIED WITH caching_sha2_password BY {}", literal(password.reveal()));
    let revoke = |name: &str| format!("REVOKE {BEYOND_FENCES} ON *.* FROM {name}");
    let (local, remote) = ("'root'@'localhost'", format!("'root'@{}", literal(host)));
    let mut lines = vec![format!("ALTER USER {local} {login} ACCOUNT UNLOCK"), revoke(local)];
    if remote != local {
        lines.push(format!("CREATE USER {remote} {login}"));
        lines.push(format!("GRANT ALL ON *.* TO {remote} WITH GRANT OPTION"));
        lines.push(revoke(&remote));
    }
    lines
}

/// For the server outside: the agent's account too, for it comes to the members with the data. People's stay as they are.
pub(super) fn brought(config: &Config, members: &[MemberId]) -> Vec<String> {
    agents(config).into_iter().chain(own(config, members)).collect()
}

fn agents(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    for host in ["127.0.0.1", "localhost"] {
        lines.push(create_own("regent", host, &config.admin_password));
        lines.push(format!("GRANT ALL ON *.* TO 'regent'@'{host}' WITH GRANT OPTION"));
    }
    lines
}

fn agent(config: &Config) -> Vec<String> {
    let mut lines = agents(config);
    // `--initialize-insecure` made it without a password.
    lines.push("ALTER USER 'root'@'localhost' ACCOUNT LOCK".to_owned());
    lines
}

/// An account of Regent's own. With `default_password_lifetime` all agents would be shut out on one day.
fn create_own(user: &str, host: &str, password: &Secret) -> String {
    format!("CREATE USER IF NOT EXISTS '{user}'@'{host}' {} PASSWORD EXPIRE NEVER", own_login(password))
}

/// By its hash, which no policy can look into.
pub(super) fn own_login(password: &Secret) -> String {
    format!("IDENTIFIED WITH caching_sha2_password AS '{}'", hash::stored(password.reveal()))
}

/// An account of people's: its password meets their policies.
fn create(user: &str, host: &str, password: &Secret) -> String {
    let password = literal(password.reveal());
    format!("CREATE USER {}@'{host}' IDENTIFIED WITH caching_sha2_password BY {password}", literal(user))
}

/// The user's `sql_mode` is the server's here, too: with `NO_BACKSLASH_ESCAPES` a password would be stored with a backslash more.
const FIRST: &str = "SET SESSION sql_mode = '';\n";

/// The form that `--init-file` wants.
pub(super) fn file(lines: &[String]) -> String {
    // A line feed in a password would end the statement.
    let line = |line: &String| line.replace('\n', "\\n").replace('\r', "\\r") + ";\n";
    std::iter::once(FIRST.to_owned()).chain(lines.iter().map(line)).collect()
}

/// Character set and collation by the user's settings: a server that initialises itself does not go by them.
fn text_settings(config: &Config) -> String {
    let set = |(name, value): &(String, String)| {
        let plain = value.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        match server_settings::plain_name(name).as_str() {
            "character_set_server" if plain => Some(format!(" CHARACTER SET {value}")),
            "collation_server" if plain => Some(format!(" COLLATE {value}")),
            _ => None,
        }
    };
    config.server_settings.iter().filter_map(set).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn root_comes_from_the_socket_and_from_one_more_place() {
        let hosts = |host: &str| {
            let lines = root(&Secret::new("x"), host);
            ["'%'", "'10.%'", "'localhost'"].map(|from| lines.iter().any(|line| line.contains(&format!("'root'@{from}"))))
        };
        assert_eq!(hosts("%"), [true, false, true]);
        assert_eq!(hosts("10.%"), [false, true, true]);
        assert_eq!(hosts("localhost"), [false, false, true]);
    }

    #[test]
    fn a_database_is_made_without_an_account_for_it() {
        let config = Config { database: Some("shop".to_owned()), ..config(&[]) };
        assert!(first_start(&config, &[], &Secret::new("")).contains("CREATE DATABASE IF NOT EXISTS `shop`;"));
    }

    #[test]
    fn a_line_feed_in_a_password_does_not_end_the_statement() {
        let line = create("app", "localhost", &Secret::new("a\nb'c"));
        assert_eq!(file(&[line]).lines().count(), 2, "what comes first, and the statement");
    }
}
