//! Accounts and Regent's own tables. Creating them generates no GTID.
//!
//! * `regent`: the agent's own, from 127.0.0.1 and the socket only;
//! * `regent_m<ID>`: one per member, so that the primary can lock a single member out;
//! * `root`: for users, if a password is configured; cannot bypass fencing;
//! * `regent_check`: reads rows for consistency checks; in an older cluster, it is added through the binlog;
//! * `regent_clone`: runs clones, even for a member that is locked out.
//!
//! Regent's accounts are created from password hashes and never expire, so no password policy, present or future, can reject
//! them.
//!
//! The replication accounts deliberately lack `CONNECTION_ADMIN`. `offline_mode` therefore ends their streams, so a fenced
//! primary gets no more acknowledgements, and a leaked password cannot be used to kill sessions.

use regent_core::{MemberId, server_settings};

use super::hash;
use crate::config::{Config, Secret, replication_account};
use crate::mysql_family::session::{escape_wildcards, identifier, literal};
use crate::password_recovery::Dialect;
use crate::{user_accounts, verify};

pub(super) const CLONE_ACCOUNT: &str = "regent_clone";
const SHA2: &str = "caching_sha2_password";
const NATIVE: &str = "mysql_native_password";

/// The SQL that resets lost passwords. A user account also keeps its old password.
pub(super) const PASSWORD_RESET_DIALECT: Dialect = Dialect {
    auth_clause,
    user_sql: |account, password| reset_user_sql(account, password, " RETAIN CURRENT PASSWORD"),
    read_only_variable: "super_read_only",
    // No policy needs to be disabled, because password policies cannot inspect a hash.
    policy_bypass_sql: ["DO 0"; 2],
};

/// The password in a backup may have been revoked since, so a restore keeps none.
pub(super) const RESTORE_DIALECT: Dialect = Dialect {
    user_sql: |account @ (user, host), password| {
        let discard = format!("ALTER USER IF EXISTS {}@{} DISCARD OLD PASSWORD", literal(user), literal(host));
        [reset_user_sql(account, password, ""), vec![discard]].concat()
    },
    ..PASSWORD_RESET_DIALECT
};

/// Sets a password by the hash for the account's plugin, if the account exists.
fn reset_user_sql((user, host): (&str, &str), password: &Secret, suffix: &str) -> Vec<String> {
    let (user, host) = (literal(user), literal(host));
    let alter = |plugin| literal(&format!("ALTER USER {user}@{host} {}{suffix}", auth_clause_for(plugin, password)));
    let choose = format!(
        "SET @reset = COALESCE((SELECT CASE plugin WHEN '{NATIVE}' THEN {} WHEN '{SHA2}' THEN {} END FROM mysql.user \
         WHERE user = {user} AND host = {host}), 'DO 0')",
        alter(NATIVE),
        alter(SHA2)
    );
    vec![choose, "PREPARE reset_user FROM @reset".to_owned(), "EXECUTE reset_user".to_owned()]
}

/// What `probe_write` writes.
pub(super) const PROBE: &str = "INSERT INTO regent.probe (id, at) VALUES (1, NOW(6)) ON DUPLICATE KEY UPDATE at = NOW(6)";

/// A binlogged write that proves that semi-sync is in force, because replicas acknowledge it like any client commit.
pub(super) const MARKER: &str = "INSERT INTO regent.marker (id, at) VALUES (1, NOW(6)) ON DUPLICATE KEY UPDATE at = NOW(6)";

/// The `--init-file` for a new data directory. The bootstrap scripts log in with `owner_password`.
pub(super) fn bootstrap_sql(config: &Config, members: &[MemberId], owner_password: &Secret) -> String {
    let mut lines = agent_only_sql(config);
    lines.extend(config.root_password.iter().flat_map(|password| root_sql(password, &config.root_host)));
    lines.extend(cluster_sql(config, members));
    lines.extend(check_account_sql(&config.admin_password));
    if let Some(database) = config.initial_database() {
        lines.push(format!("CREATE DATABASE IF NOT EXISTS {}{}", identifier(database), charset_clause(config)));
    }
    if let Some(application) = &config.application {
        lines.push(create_user(&application.user, "%", &application.password));
        let database = escape_wildcards(&application.database);
        let grant =
            |privileges: &str, user: &str| format!("GRANT {privileges} ON {}.* TO {}@'%'", identifier(&database), literal(user));
        lines.push(grant(application.owner.as_ref().map_or("ALL", |_| user_accounts::WRITE_PRIVILEGES), &application.user));
        for (user, password, privileges) in user_accounts::extra_accounts(application, owner_password) {
            lines.extend([create_user(user, "%", &password), grant(privileges, user)]);
        }
    }
    init_file(&lines)
}

/// Members' accounts and Regent's tables; safe to repeat.
pub(super) fn cluster_sql(config: &Config, members: &[MemberId]) -> Vec<String> {
    let mut lines: Vec<String> = members.iter().flat_map(|member| member_sql(*member, &config.replication_password)).collect();
    lines.push(create_internal_user(CLONE_ACCOUNT, "%", &config.replication_password));
    lines.push(format!("GRANT BACKUP_ADMIN ON *.* TO '{CLONE_ACCOUNT}'@'%'"));
    lines.push("CREATE DATABASE IF NOT EXISTS regent".to_owned());
    lines.extend(["probe", "marker"].map(|table| {
        format!("CREATE TABLE IF NOT EXISTS regent.{table} (id TINYINT PRIMARY KEY, at TIMESTAMP(6) NOT NULL) ENGINE=InnoDB")
    }));
    lines
}

/// Creates the read-only account for consistency checks, with the agent's password. It uses the admin port, so it takes no
/// connection from clients.
pub(crate) fn check_account_sql(password: &Secret) -> [String; 3] {
    let name = format!("'{}'@'127.0.0.1'", verify::ACCOUNT);
    [
        format!("DROP USER IF EXISTS {name}"),
        create_internal_user(verify::ACCOUNT, "127.0.0.1", password),
        format!("GRANT SELECT, SERVICE_CONNECTION_ADMIN ON *.* TO {name}"),
    ]
}

/// The `--init-file` for a temporary server that receives a clone or a dump. Only the agent can log in to it.
pub(super) fn scratch_sql(config: &Config) -> String {
    init_file(&agent_only_sql(config))
}

/// A member's replication account, unlocked, with this password; safe to repeat.
pub(super) fn member_sql(member: MemberId, password: &Secret) -> Vec<String> {
    let name = replication_account(member);
    vec![create_internal_user(&name, "%", password), format!("GRANT REPLICATION SLAVE ON *.* TO '{name}'@'%'")]
}

/// Like [`member_sql`], for a login with limited privileges. `comment` identifies the account later.
pub(super) fn tagged_member_sql(member: MemberId, password: &Secret, comment: &str) -> Vec<String> {
    let mut lines = member_sql(member, password);
    lines[0] += &format!(" COMMENT {}", literal(comment));
    lines
}

/// The privileges that defeat fencing. They let an account bypass `read_only` or `offline_mode`, or control the binlog or the
/// receiver.
pub(super) const BYPASS_PRIVILEGES: &str =
    "CONNECTION_ADMIN, SYSTEM_VARIABLES_ADMIN, SESSION_VARIABLES_ADMIN, REPLICATION_SLAVE_ADMIN, SUPER";

/// Creates `root`, as users of the container image expect, with all privileges except those that bypass fencing.
fn root_sql(password: &Secret, host: &str) -> Vec<String> {
    let login = auth_clause(password);
    let revoke = |name: &str| format!("REVOKE {BYPASS_PRIVILEGES} ON *.* FROM {name}");
    let (local, remote) = ("'root'@'localhost'", format!("'root'@{}", literal(host)));
    let mut lines = vec![format!("ALTER USER {local} {login} ACCOUNT UNLOCK"), revoke(local)];
    if remote != local {
        lines.push(format!("CREATE USER {remote} {login}"));
        lines.push(format!("GRANT ALL ON *.* TO {remote} WITH GRANT OPTION"));
        lines.push(revoke(&remote));
    }
    lines
}

/// Creates Regent's accounts and tables on a migration's source server. Includes the agent's account, because members get it with
/// the cloned data. User accounts are unchanged.
pub(super) fn source_sql(config: &Config, members: &[MemberId]) -> Vec<String> {
    agent_sql(config).into_iter().chain(cluster_sql(config, members)).collect()
}

fn agent_sql(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    for host in ["127.0.0.1", "localhost"] {
        lines.push(create_internal_user("regent", host, &config.admin_password));
        lines.push(format!("GRANT ALL ON *.* TO 'regent'@'{host}' WITH GRANT OPTION"));
    }
    lines
}

fn agent_only_sql(config: &Config) -> Vec<String> {
    let mut lines = agent_sql(config);
    // Lock root, which `--initialize-insecure` creates without a password.
    lines.push("ALTER USER 'root'@'localhost' ACCOUNT LOCK".to_owned());
    lines
}

/// Creates one of Regent's accounts. It never expires, or `default_password_lifetime` would lock out all agents on the same day.
fn create_internal_user(user: &str, host: &str, password: &Secret) -> String {
    format!("CREATE USER IF NOT EXISTS '{user}'@'{host}' {} PASSWORD EXPIRE NEVER", auth_clause(password))
}

/// Sets the password by its hash, so that no log can show it. No policy can inspect it either.
pub(crate) fn auth_clause(password: &Secret) -> String {
    auth_clause_for(SHA2, password)
}

pub(super) fn auth_clause_for(plugin: &str, password: &Secret) -> String {
    let hash = if plugin == NATIVE { user_accounts::native_hash(password.reveal()) } else { hash::generate(password.reveal()) };
    format!("IDENTIFIED WITH {plugin} AS '{hash}'")
}

fn create_user(user: &str, host: &str, password: &Secret) -> String {
    format!("CREATE USER {}@'{host}' {}", literal(user), auth_clause(password))
}

/// Resets the user's `sql_mode`, which also applies to the init file. With `NO_BACKSLASH_ESCAPES`, a name would gain an extra
/// backslash.
const PREAMBLE: &str = "SET SESSION sql_mode = '';\n";

/// Formats statements for `--init-file`, one per line.
pub(super) fn init_file(lines: &[String]) -> String {
    // Escape line breaks, because one in a name would end the statement.
    let line = |line: &String| line.replace('\n', "\\n").replace('\r', "\\r") + ";\n";
    std::iter::once(PREAMBLE.to_owned()).chain(lines.iter().map(line)).collect()
}

/// The `CREATE DATABASE` clause for the user's character set and collation, which the server ignores during initialization.
fn charset_clause(config: &Config) -> String {
    let clause = |(name, value): &(String, String)| {
        let is_safe = value.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        match server_settings::canonical_name(name).as_str() {
            "character_set_server" if is_safe => Some(format!(" CHARACTER SET {value}")),
            "collation_server" if is_safe => Some(format!(" COLLATE {value}")),
            _ => None,
        }
    };
    config.server_settings.iter().filter_map(clause).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn root_can_log_in_from_localhost_and_the_configured_host() {
        let hosts = |host: &str| {
            let lines = root_sql(&Secret::new("x"), host);
            ["'%'", "'10.%'", "'localhost'"].map(|from| lines.iter().any(|line| line.contains(&format!("'root'@{from}"))))
        };
        assert_eq!(hosts("%"), [true, false, true]);
        assert_eq!(hosts("10.%"), [false, true, true]);
        assert_eq!(hosts("localhost"), [false, false, true]);
    }

    #[test]
    fn database_is_created_without_an_application_account() {
        let config = Config { database: Some("shop".to_owned()), ..config(&[]) };
        assert!(bootstrap_sql(&config, &[], &Secret::new("")).contains("CREATE DATABASE IF NOT EXISTS `shop`;"));
    }

    #[test]
    fn a_line_feed_in_a_name_does_not_end_the_statement() {
        let line = create_user("a\nb'c", "localhost", &Secret::new("x"));
        assert_eq!(init_file(&[line]).lines().count(), 2, "the file has one preamble line and one statement");
    }
}
