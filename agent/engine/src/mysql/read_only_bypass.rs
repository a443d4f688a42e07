//! Accounts that bypass `read_only`, on a server whose provider offers no `super_read_only`.

use std::collections::BTreeSet;

use crate::error::EngineError;
use crate::examine::short_list;
use crate::mysql_family::session::{Call, Row, Session};

/// Lists the accounts with a bypassing privilege (direct or through a role), the definers of user routines and events, and the
/// sessions.
const BYPASS_SQL: &str = "WITH RECURSIVE may (User, Host) AS (SELECT User, Host FROM mysql.user WHERE Super_priv = 'Y' \
    UNION SELECT USER, HOST FROM mysql.global_grants WHERE PRIV = 'CONNECTION_ADMIN' \
    UNION SELECT e.TO_USER, e.TO_HOST FROM mysql.role_edges e JOIN may ON may.User = e.FROM_USER AND may.Host = e.FROM_HOST) \
    SELECT u.User AS user, u.Host AS host, u.account_locked = 'Y' AS locked FROM mysql.user u JOIN may USING (User, Host); \
    SELECT DISTINCT DEFINER AS definer FROM information_schema.EVENTS WHERE STATUS = 'ENABLED' AND EVENT_SCHEMA NOT IN ('mysql', 'sys'); \
    SELECT DISTINCT DEFINER AS definer FROM information_schema.ROUTINES \
    WHERE SECURITY_TYPE = 'DEFINER' AND ROUTINE_SCHEMA NOT IN ('mysql', 'sys'); SHOW PROCESSLIST";

/// Accounts limited to these hosts are assumed to be the provider's.
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Describes the bypassing accounts and the remedy. `None` if there are only the provider's. The migration login counts too,
/// because others may know its password.
pub(super) async fn describe_bypass(session: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
    let names = bypassing_accounts(&session.rows(call, BYPASS_SQL).await?);
    let remedy =
        "REVOKE SUPER, CONNECTION_ADMIN ON *.* from each, or the role that gives it; or have super_read_only switched on";
    Ok((!names.is_empty())
        .then(|| format!("read_only does not keep these accounts from writing: {}; {remedy}", short_list(&names))))
}

fn bypassing_accounts(rows: &[Row]) -> Vec<String> {
    let definers: BTreeSet<&str> = rows.iter().filter_map(|row| row.optional("definer")).collect();
    // A locked account still counts while it is connected, because locking does not end its sessions.
    let connected: BTreeSet<&str> = rows.iter().filter(|row| row.has("Command")).map(|row| row.text("User")).collect();
    let name = |row: &Row| format!("{}@{}", row.text("user"), row.text("host"));
    let has_access =
        |row: &Row| !LOCAL_HOSTS.contains(&row.text("host")) && (!row.flag("locked") || connected.contains(row.text("user")));
    rows.iter().filter(|row| row.has("locked") && (has_access(row) || definers.contains(name(row).as_str()))).map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(columns: &[(&str, &str)]) -> Row {
        Row::new(columns.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect())
    }

    #[test]
    fn privileged_account_is_reported_if_it_has_remote_access_or_is_a_definer() {
        let account = |user, host, locked| row(&[("user", user), ("host", host), ("locked", locked)]);
        let accounts = [account("provider", "localhost", "0"), account("former", "%", "1"), account("app", "10.%", "0")];
        let with_row = |columns: &[(&str, &str)]| bypassing_accounts(&[&accounts[..], &[row(columns)]].concat());
        assert_eq!(with_row(&[("User", "provider"), ("Command", "Sleep")]), ["app@10.%"]);
        assert_eq!(with_row(&[("User", "former"), ("Command", "Sleep")]), ["former@%", "app@10.%"]);
        assert_eq!(with_row(&[("definer", "former@%")]), ["former@%", "app@10.%"]);
    }
}
