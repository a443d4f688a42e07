//! Finds a privilege of an account, or of one of its roles, that is not known to be ordinary.

use regent_core::EngineKind;

use super::session::{Call, Session, SqlError, identifier, literal};
use super::tokens;

/// Global privileges that neither read a stored password nor change anything but users' data.
const GLOBAL: [&str; 12] = [
    "USAGE",
    "PROCESS",
    "SHOW DATABASES",
    "SHOW VIEW",
    "SHOW_ROUTINE",
    "CREATE TEMPORARY TABLES",
    "REPLICATION CLIENT",
    "BINLOG MONITOR",
    "SLAVE MONITOR",
    "REPLICA MONITOR",
    "APPLICATION_PASSWORD_ADMIN",
    "XA_RECOVER_ADMIN",
];
const CLOSED_DATABASES: [&str; 2] = ["mysql", "regent"];
const READABLE_DATABASES: [&str; 2] = ["sys", "performance_schema"];

/// Covers the accounts of this name for all hosts, and their roles at any depth, whether active or not.
pub(crate) async fn unusual(
    kind: EngineKind,
    session: &mut Session,
    call: &Call,
    user: &str,
) -> Result<Option<String>, SqlError> {
    for row in session.rows(call, &grantees_sql(kind, user)).await? {
        let grantee = match (kind, row.text("name"), row.text("host")) {
            (EngineKind::Mariadb, "PUBLIC", "") => "PUBLIC".to_owned(),
            (EngineKind::Mariadb, role, "") => identifier(role),
            (_, name, host) => format!("{}@{}", literal(name), literal(host)),
        };
        let grants = session.rows(call, &format!("SHOW GRANTS FOR {grantee}")).await?;
        if let Some(privilege) = grants.iter().find_map(|grant| unusual_in(grant.first())) {
            return Ok(Some(privilege));
        }
    }
    Ok(None)
}

fn grantees_sql(kind: EngineKind, user: &str) -> String {
    let (accounts, of_everyone, granted) = match kind {
        EngineKind::Mariadb => (
            "global_priv",
            "User = 'PUBLIC' AND Host = ''",
            "Role, '' FROM mysql.roles_mapping e JOIN found f ON e.User = f.name AND e.Host = f.host",
        ),
        _ => (
            "user",
            "User <> '' AND REGEXP_LIKE(@@mandatory_roles, CONCAT('(^|[^[:alnum:]_.])\\\\Q', CONVERT(User USING utf8mb4), \
             '\\\\E([^[:alnum:]_.]|$)') COLLATE utf8mb4_bin)",
            "FROM_USER, FROM_HOST FROM mysql.role_edges e JOIN found f ON e.TO_USER = f.name AND e.TO_HOST = f.host",
        ),
    };
    format!(
        "WITH RECURSIVE found (name, host) AS (SELECT User, Host FROM mysql.{accounts} WHERE User = {} OR {of_everyone} \
         UNION SELECT {granted}) SELECT name, host FROM found",
        literal(user)
    )
}

/// Judges one line of `SHOW GRANTS`. A line that grants a role has no `ON`.
fn unusual_in(grant: &str) -> Option<String> {
    let all = tokens::split(grant.strip_prefix("GRANT ")?);
    let granted = all.split(|token| *token == "TO").next()?;
    let on = granted.iter().position(|token| *token == "ON")?;
    let (privileges, object) = (granted[..on].concat(), &granted[on + 1..]);
    let mut names = privileges.split(',').map(str::trim);
    let is_ordinary = match object.iter().position(|token| *token == ".").map(|dot| &object[..dot]) {
        Some([.., "*"]) => return names.find(|name| !GLOBAL.contains(name)).map(|name| format!("{name} ON *.*")),
        Some([.., database]) => {
            let pattern = tokens::unquoted(database).to_lowercase();
            let covers = |names: [&str; 2]| names.iter().any(|name| is_like(pattern.as_bytes(), name.as_bytes()));
            !covers(CLOSED_DATABASES) && (!covers(READABLE_DATABASES) || names.all(|name| name == "SELECT"))
        }
        // PROXY.
        _ => false,
    };
    (!is_ordinary).then(|| granted.concat().trim_end().to_owned())
}

fn is_like(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([b'%', rest @ ..], _) if rest.starts_with(b"%") => is_like(rest, name),
        ([b'%', rest @ ..], _) => (0..=name.len()).any(|skipped| is_like(rest, &name[skipped..])),
        ([b'_', rest @ ..], [_, tail @ ..]) => is_like(rest, tail),
        ([b'\\', byte, rest @ ..] | [byte, rest @ ..], [first, tail @ ..]) => byte == first && is_like(rest, tail),
        _ => pattern.is_empty() && name.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_privileges_on_users_data_and_for_monitoring_are_ordinary() {
        let ordinary = [
            "PROCESS, REPLICATION CLIENT ON *.*",
            "ALL PRIVILEGES ON `my\\_sql`.*",
            "SELECT (`ON`), INSERT ON `app`.`mysql`",
            "SELECT ON `performance_schema`.*",
            "`reader`@`%`",
        ];
        let unusual = [
            "ROLE_ADMIN ON *.*",
            "SELECT ON *.*",
            "INSERT ON `m_s%`.*",
            "UPDATE (`Priv`) ON `mysql`.`global_priv`",
            "EXECUTE ON PROCEDURE `sys`.`execute_prepared_stmt`",
            "PROXY ON `root`@`10.0.0.1`",
        ];
        let found = ordinary.iter().chain(&unusual).filter_map(|grant| unusual_in(&format!("GRANT {grant} TO `a.b`@`%`")));
        assert_eq!(found.collect::<Vec<_>>(), unusual);
    }
}
