//! The accounts and tables that Regent keeps in a server, all made without a trace in the GTID history.

use regent_core::MemberId;

use crate::config::{Application, Config, Secret, replication_account};
use crate::mysql_family::session::{identifier, literal};
use crate::password_recovery::Dialect;
use crate::user_accounts;

/// The agent's own account.
pub(super) const ADMIN: &str = "regent";

/// Regent's own tables; safe to repeat.
pub(super) const TABLES: &str = "CREATE DATABASE IF NOT EXISTS regent;\n\
    CREATE TABLE IF NOT EXISTS regent.probe (id TINYINT PRIMARY KEY, at DATETIME(6) NOT NULL) ENGINE=InnoDB;\n\
    CREATE TABLE IF NOT EXISTS regent.marker (id TINYINT PRIMARY KEY, at DATETIME(6) NOT NULL) ENGINE=InnoDB;\n";

/// How lost passwords are replaced.
pub(super) const DIALECT: Dialect = Dialect {
    login: by_hash,
    login_of_people: by_hash,
    read_only: "read_only",
    // A hash passes then, whatever plugin checks passwords.
    policies: [
        "SET @strict = @@GLOBAL.strict_password_validation, GLOBAL strict_password_validation = OFF",
        "SET GLOBAL strict_password_validation = @strict",
    ],
};

fn by_hash(password: &Secret) -> String {
    format!("IDENTIFIED VIA mysql_native_password USING '{}'", hash(password))
}

/// A password as `mysql_native_password` stores it.
pub(super) fn hash(password: &Secret) -> String {
    crate::user_accounts::native_hash(password.reveal())
}

/// The account that a member's receiver uses: another one while it must not acknowledge, so that the primary can tell
/// (it shows the user of each dump thread, but not whether that one is semi-synchronous).
pub(super) fn receiver_account(member: MemberId, acknowledges: bool) -> String {
    let account = replication_account(member);
    if acknowledges { account } else { format!("{account}_async") }
}

/// The member behind a dump thread's user, and whether it acknowledges.
pub(super) fn member_of(user: &str) -> Option<(MemberId, bool)> {
    let rest = user.strip_prefix("regent_m")?;
    let number = rest.strip_suffix("_async").unwrap_or(rest);
    Some((MemberId(number.parse().ok()?), number.len() == rest.len()))
}

/// Makes the accounts of a member's receiver.
///
/// As rows of the server's own table: with a plugin that checks passwords it refuses weak ones, and hashes even more so
/// (`strict_password_validation`). They never expire: with `default_password_lifetime` all members would be shut out on one day.
pub(super) fn admit_member(config: &Config, member: MemberId) -> String {
    let password = literal(config.replication_password.reveal());
    let names = [true, false].map(|acknowledges| literal(&receiver_account(member, acknowledges)));
    let mut sql: String = names
        .iter()
        .map(|name| {
            format!(
                "REPLACE INTO mysql.global_priv (Host, User, Priv) VALUES ('%', {name}, JSON_OBJECT('access', 0, \
                 'plugin', 'mysql_native_password', 'authentication_string', CONCAT('*', UPPER(SHA1(UNHEX(SHA1({password})))))));\n"
            )
        })
        .collect();
    sql.push_str("FLUSH PRIVILEGES;\n");
    sql.extend(names.iter().map(|name| {
        format!("GRANT REPLICATION SLAVE ON *.* TO {name}@'%';\nALTER USER {name}@'%' ACCOUNT UNLOCK PASSWORD EXPIRE NEVER;\n")
    }));
    sql
}

/// The same in a session whose writes are history. Some replicas may have these accounts, others not: a new row that is there already
/// would end a stream, and a changed one that is missing. So a statement removes them everywhere first.
pub(super) fn admit_member_everywhere(config: &Config, member: MemberId) -> String {
    let names = [true, false].map(|acknowledges| format!("{}@'%'", literal(&receiver_account(member, acknowledges)))).join(", ");
    format!("DROP USER IF EXISTS {names};\n{}", admit_member(config, member))
}

/// The same by a login that may not write to the server's own tables; in its history, where it changes nothing for who has them.
pub(super) fn admit_member_by_statements(config: &Config, member: MemberId) -> String {
    let login = by_hash(&config.replication_password);
    let account = |acknowledges| {
        let name = format!("{}@'%'", literal(&receiver_account(member, acknowledges)));
        format!("CREATE USER IF NOT EXISTS {name} {login} PASSWORD EXPIRE NEVER;\nGRANT REPLICATION SLAVE ON *.* TO {name};\n")
    };
    [true, false].map(account).concat()
}

/// Keeps a member's receiver out (`LOCK`), or lets it in again (`UNLOCK`). Its password stays unsaid: a policy that came later may refuse
/// it.
pub(super) fn set_lock(member: MemberId, lock: &str) -> String {
    [true, false]
        .map(|acknowledges| {
            format!("ALTER USER IF EXISTS {}@'%' ACCOUNT {lock};\n", literal(&receiver_account(member, acknowledges)))
        })
        .concat()
}

/// What a new data directory needs, for `mariadbd --bootstrap` (which writes no binlog).
/// `owner`: the password with which the scripts of the first start log in.
pub(super) fn bootstrap(config: &Config, members: &[MemberId], owner: &Secret) -> String {
    let mut sql = empty(config);
    sql.extend(config.root_password.iter().map(|password| root(password, &config.root_host)));
    sql.push_str(TABLES);
    sql.extend(members.iter().map(|member| admit_member(config, *member)));
    if let Some(database) = config.first_database() {
        sql.push_str(&format!("CREATE DATABASE {};\n", identifier(database)));
    }
    if let Some(application) = &config.application {
        sql.push_str(&application_sql(application, owner));
    }
    sql
}

/// The same without anybody's accounts but the agent's own.
pub(super) fn empty(config: &Config) -> String {
    let none = "DELETE FROM mysql.global_priv WHERE User <> 'mariadb.sys';\nDELETE FROM mysql.proxies_priv;\nFLUSH PRIVILEGES;\n";
    format!("{none}{}", agent(config))
}

/// The agent's own account.
pub(super) fn agent(config: &Config) -> String {
    let login = by_hash(&config.admin_password);
    let account = |host: &str| {
        format!(
            "CREATE USER '{ADMIN}'@'{host}' {login} PASSWORD EXPIRE NEVER;\n\
             GRANT ALL PRIVILEGES ON *.* TO '{ADMIN}'@'{host}' WITH GRANT OPTION;\n"
        )
    };
    ["127.0.0.1", "localhost"].map(account).concat()
}

/// The superuser of the image's users: everything but what would pass our fences, as below, the binlog and the receiver.
fn root(password: &Secret, host: &str) -> String {
    let auth = format!("IDENTIFIED VIA mysql_native_password USING PASSWORD({})", literal(password.reveal()));
    let hosts = std::collections::BTreeSet::from([host, "localhost"]);
    let account = |host: &str| {
        let name = format!("'root'@{}", literal(host));
        format!(
            "CREATE USER {name} {auth};\nGRANT ALL PRIVILEGES ON *.* TO {name} WITH GRANT OPTION;\n\
             REVOKE READ_ONLY ADMIN, CONNECTION ADMIN, BINLOG ADMIN, REPLICATION SLAVE ADMIN, SUPER ON *.* FROM {name};\n"
        )
    };
    hosts.into_iter().map(account).collect()
}

/// Rights on its database and no other: READ_ONLY ADMIN or CONNECTION ADMIN would pass our fences.
fn application_sql(application: &Application, owner: &Secret) -> String {
    // In the name of a grant `_` and `%` are wildcards.
    let pattern = identifier(&application.database.replace('_', "\\_").replace('%', "\\%"));
    let account = |(user, password, rights): (&str, Secret, &str)| {
        let (user, password) = (format!("{}@'%'", literal(user)), literal(password.reveal()));
        format!(
            "CREATE USER {user} IDENTIFIED VIA mysql_native_password USING PASSWORD({password});\n\
             GRANT {rights} ON {pattern}.* TO {user};\n"
        )
    };
    let rights = application.owner.as_ref().map_or("ALL PRIVILEGES", |_| user_accounts::WRITES);
    let own = (application.user.as_str(), application.password.clone(), rights);
    std::iter::once(own).chain(user_accounts::beside(application, owner)).map(account).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn a_database_is_made_without_an_account_for_it_and_root_comes_from_where_it_may() {
        let (database, root_password) = (Some("shop".to_owned()), Some(Secret::new("x")));
        let sql = |host: &str| {
            let config = Config {
                root_host: host.to_owned(),
                database: database.clone(),
                root_password: root_password.clone(),
                ..config(&[])
            };
            bootstrap(&config, &[], &Secret::new(""))
        };
        assert!(sql("%").contains("CREATE DATABASE `shop`;") && sql("%").contains("CREATE USER 'root'@'%'"));
        assert!(!sql("localhost").contains("'root'@'%'"));
        assert_eq!(sql("localhost").matches("CREATE USER 'root'").count(), 1);
    }

    #[test]
    fn the_user_of_a_dump_thread_names_the_member_and_whether_it_acknowledges() {
        assert_eq!(member_of("regent_m3"), Some((MemberId(3), true)));
        assert_eq!(member_of("regent_m3_async"), Some((MemberId(3), false)));
        assert_eq!(member_of("regent"), None);
        assert_eq!(member_of("app"), None);
    }
}
