//! Regent's accounts and tables in a server. Creating them generates no GTID.

use regent_core::MemberId;

use crate::config::{Application, Config, Secret, replication_account};
use crate::mysql_family::session::{escape_wildcards, identifier, literal};
use crate::password_recovery::Dialect;
use crate::user_accounts;

/// The agent's own account.
pub(super) const ADMIN: &str = "regent";

/// Creates Regent's own tables. Safe to repeat.
pub(super) const CREATE_TABLES: &str = "CREATE DATABASE IF NOT EXISTS regent;\n\
    CREATE TABLE IF NOT EXISTS regent.probe (id TINYINT PRIMARY KEY, at DATETIME(6) NOT NULL) ENGINE=InnoDB;\n\
    CREATE TABLE IF NOT EXISTS regent.marker (id TINYINT PRIMARY KEY, at DATETIME(6) NOT NULL) ENGINE=InnoDB;\n";

/// The SQL that resets lost passwords.
pub(super) const PASSWORD_RESET_DIALECT: Dialect = Dialect {
    auth_clause,
    user_sql: |(user, host), password| {
        vec![format!("ALTER USER IF EXISTS {}@{} {}", literal(user), literal(host), auth_clause(password))]
    },
    read_only_variable: "read_only",
    // Turn strict validation off during the reset, so that password validation plugins accept a hash.
    policy_bypass_sql: [
        "SET @strict = @@GLOBAL.strict_password_validation, GLOBAL strict_password_validation = OFF",
        "SET GLOBAL strict_password_validation = @strict",
    ],
};

pub(crate) fn auth_clause(password: &Secret) -> String {
    format!("IDENTIFIED VIA mysql_native_password USING '{}'", hash(password))
}

/// A password as `mysql_native_password` stores it.
pub(super) fn hash(password: &Secret) -> String {
    crate::user_accounts::native_hash(password.reveal())
}

/// A member's replication account. Each member has separate semi-sync and asynchronous accounts, because the primary shows the
/// user of each dump thread, but not whether the thread is semi-synchronous.
pub(super) fn receiver_account(member: MemberId, acknowledges: bool) -> String {
    let account = replication_account(member);
    if acknowledges { account } else { format!("{account}_async") }
}

/// The member that owns a dump thread's account, and whether that is its semi-sync account.
pub(super) fn member_of(user: &str) -> Option<(MemberId, bool)> {
    let rest = user.strip_prefix("regent_m")?;
    let number = rest.strip_suffix("_async").unwrap_or(rest);
    Some((MemberId(number.parse().ok()?), number.len() == rest.len()))
}

/// Writes an account without privileges into the grant table, because a password validation plugin refuses a hash in `CREATE USER`
/// (`strict_password_validation`). It needs a `FLUSH PRIVILEGES`.
fn insert_account_sql(user: &str, host: &str, password: &Secret) -> String {
    format!(
        "REPLACE INTO mysql.global_priv (Host, User, Priv) VALUES ({}, {}, JSON_OBJECT('access', 0, \
         'plugin', 'mysql_native_password', 'authentication_string', '{}'));\n",
        literal(host),
        literal(user),
        hash(password)
    )
}

/// Replaces an account with one that has no privileges, whatever the password policy.
pub(crate) fn replace_account_sql(user: &str, host: &str, password: &Secret) -> String {
    let name = format!("{}@{}", literal(user), literal(host));
    let insert = insert_account_sql(user, host, password);
    format!("DROP USER IF EXISTS {name}; {insert}FLUSH PRIVILEGES; ALTER USER {name} PASSWORD EXPIRE NEVER")
}

/// Creates a member's replication accounts. The passwords never expire, or `default_password_lifetime` would lock out all members
/// on the same day.
pub(super) fn member_sql(config: &Config, member: MemberId) -> String {
    let users = [true, false].map(|acknowledges| receiver_account(member, acknowledges));
    let names = users.each_ref().map(|user| literal(user));
    let mut sql: String = users.iter().map(|user| insert_account_sql(user, "%", &config.replication_password)).collect();
    sql.push_str("FLUSH PRIVILEGES;\n");
    sql.extend(names.iter().map(|name| {
        format!("GRANT REPLICATION SLAVE ON *.* TO {name}@'%';\nALTER USER {name}@'%' ACCOUNT UNLOCK PASSWORD EXPIRE NEVER;\n")
    }));
    sql
}

/// Like [`member_sql`], for a binlogged session. Only some replicas may have the accounts, and a duplicate or missing row would
/// stop replication, so `DROP USER` first removes them everywhere.
pub(super) fn member_sql_logged(config: &Config, member: MemberId) -> String {
    let names = [true, false].map(|acknowledges| format!("{}@'%'", literal(&receiver_account(member, acknowledges)))).join(", ");
    format!("DROP USER IF EXISTS {names};\n{}", member_sql(config, member))
}

/// Like [`member_sql`], for a login that cannot write the grant tables. The SQL is binlogged, and harmless on servers that have
/// the accounts.
pub(super) fn member_sql_unprivileged(config: &Config, member: MemberId) -> String {
    let login = auth_clause(&config.replication_password);
    let account = |acknowledges| {
        let name = format!("{}@'%'", literal(&receiver_account(member, acknowledges)));
        format!("CREATE USER IF NOT EXISTS {name} {login} PASSWORD EXPIRE NEVER;\nGRANT REPLICATION SLAVE ON *.* TO {name};\n")
    };
    [true, false].map(account).concat()
}

/// Locks (`LOCK`) or unlocks (`UNLOCK`) a member's replication accounts. Omits the password, which a newer policy may refuse.
pub(super) fn lock_sql(member: MemberId, lock: &str) -> String {
    [true, false]
        .map(|acknowledges| {
            format!("ALTER USER IF EXISTS {}@'%' ACCOUNT {lock};\n", literal(&receiver_account(member, acknowledges)))
        })
        .concat()
}

/// Initializes a new data directory under `mariadbd --bootstrap`, which writes no binlog. The bootstrap scripts log in with
/// `owner_password`.
pub(super) fn bootstrap_sql(config: &Config, members: &[MemberId], owner_password: &Secret) -> String {
    let mut sql = agent_only_sql(config);
    sql.extend(config.root_password.iter().map(|password| root_sql(password, &config.root_host)));
    sql.push_str(CREATE_TABLES);
    sql.extend(members.iter().map(|member| member_sql(config, *member)));
    if let Some(database) = config.initial_database() {
        sql.push_str(&format!("CREATE DATABASE {};\n", identifier(database)));
    }
    if let Some(application) = &config.application {
        sql.push_str(&application_sql(application, owner_password));
    }
    sql
}

/// Replaces the default accounts with the agent's.
pub(super) fn agent_only_sql(config: &Config) -> String {
    let delete =
        "DELETE FROM mysql.global_priv WHERE User <> 'mariadb.sys';\nDELETE FROM mysql.proxies_priv;\nFLUSH PRIVILEGES;\n";
    format!("{delete}{}", agent_sql(config))
}

pub(super) fn agent_sql(config: &Config) -> String {
    let login = auth_clause(&config.admin_password);
    let account = |host: &str| {
        format!(
            "CREATE USER '{ADMIN}'@'{host}' {login} PASSWORD EXPIRE NEVER;\n\
             GRANT ALL PRIVILEGES ON *.* TO '{ADMIN}'@'{host}' WITH GRANT OPTION;\n"
        )
    };
    ["127.0.0.1", "localhost"].map(account).concat()
}

/// The privileges that bypass fencing, or control the binlog or replication.
pub(super) const BYPASS_PRIVILEGES: &str = "READ_ONLY ADMIN, CONNECTION ADMIN, BINLOG ADMIN, REPLICATION SLAVE ADMIN, SUPER";

/// Creates `root`, as users of the container image expect.
fn root_sql(password: &Secret, host: &str) -> String {
    let auth = auth_clause(password);
    let hosts = std::collections::BTreeSet::from([host, "localhost"]);
    let account = |host: &str| {
        let name = format!("'root'@{}", literal(host));
        format!(
            "CREATE USER {name} {auth};\nGRANT ALL PRIVILEGES ON *.* TO {name} WITH GRANT OPTION;\n\
             REVOKE {BYPASS_PRIVILEGES} ON *.* FROM {name};\n"
        )
    };
    hosts.into_iter().map(account).collect()
}

/// Grants privileges only on the application's database. READ_ONLY ADMIN or CONNECTION ADMIN would bypass fencing.
fn application_sql(application: &Application, owner_password: &Secret) -> String {
    let pattern = identifier(&escape_wildcards(&application.database));
    let account = |(user, password, privileges): (&str, Secret, &str)| {
        let (user, login) = (format!("{}@'%'", literal(user)), auth_clause(&password));
        format!("CREATE USER {user} {login};\nGRANT {privileges} ON {pattern}.* TO {user};\n")
    };
    let privileges = application.owner.as_ref().map_or("ALL PRIVILEGES", |_| user_accounts::WRITE_PRIVILEGES);
    let main = (application.user.as_str(), application.password.clone(), privileges);
    std::iter::once(main).chain(user_accounts::extra_accounts(application, owner_password)).map(account).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn bootstrap_creates_the_database_without_an_application_account_and_respects_root_host() {
        let (database, root_password) = (Some("shop".to_owned()), Some(Secret::new("x")));
        let sql = |host: &str| {
            let config = Config {
                root_host: host.to_owned(),
                database: database.clone(),
                root_password: root_password.clone(),
                ..config(&[])
            };
            bootstrap_sql(&config, &[], &Secret::new(""))
        };
        assert!(sql("%").contains("CREATE DATABASE `shop`;") && sql("%").contains("CREATE USER 'root'@'%'"));
        assert!(!sql("localhost").contains("'root'@'%'"));
        assert_eq!(sql("localhost").matches("CREATE USER 'root'").count(), 1);
    }

    #[test]
    fn dump_thread_user_identifies_member_and_ack_mode() {
        assert_eq!(member_of("regent_m3"), Some((MemberId(3), true)));
        assert_eq!(member_of("regent_m3_async"), Some((MemberId(3), false)));
        assert_eq!(member_of("regent"), None);
        assert_eq!(member_of("app"), None);
    }
}
