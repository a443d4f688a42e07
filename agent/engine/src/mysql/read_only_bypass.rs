//! Accounts that bypass `read_only`, on a server whose provider offers no `super_read_only`.

use std::collections::BTreeSet;

use crate::error::EngineError;
use crate::examine::some;
use crate::mysql_family::session::{Call, Row, Session};

/// Accounts with a right that passes it, their own or a role's; those in whose name people's routines and events run; who is there.
const WHO: &str = "WITH RECURSIVE may (User, Host) AS (SELECT User, Host FROM mysql.user WHERE Super_priv = 'Y' \
    UNION SELECT USER, HOST FROM mysql.global_grants WHERE PRIV = 'CONNECTION_ADMIN' \
    UNION SELECT e.TO_USER, e.TO_HOST FROM mysql.role_edges e JOIN may ON may.User = e.FROM_USER AND may.Host = e.FROM_HOST) \
    SELECT u.User AS user, u.Host AS host, u.account_locked = 'Y' AS locked FROM mysql.user u JOIN may USING (User, Host); \
    SELECT DISTINCT DEFINER AS definer FROM information_schema.EVENTS WHERE STATUS = 'ENABLED' AND EVENT_SCHEMA NOT IN ('mysql', 'sys'); \
    SELECT DISTINCT DEFINER AS definer FROM information_schema.ROUTINES \
    WHERE SECURITY_TYPE = 'DEFINER' AND ROUTINE_SCHEMA NOT IN ('mysql', 'sys'); SHOW PROCESSLIST";

/// The provider's own come from there.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Who, and the remedy; `None` where there is nobody but the provider. The cluster's own login is no exception: others may know it.
pub(super) async fn told(session: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
    let who = writers(&session.rows(call, WHO).await?);
    let remedy =
        "REVOKE SUPER, CONNECTION_ADMIN ON *.* from each, or the role that gives it; or have super_read_only switched on";
    Ok((!who.is_empty()).then(|| format!("read_only does not keep these accounts from writing: {}; {remedy}", some(&who))))
}

fn writers(rows: &[Row]) -> Vec<String> {
    let definers: BTreeSet<&str> = rows.iter().filter_map(|row| row.optional("definer")).collect();
    // A lock ends no session.
    let there: BTreeSet<&str> = rows.iter().filter(|row| row.has("Command")).map(|row| row.text("User")).collect();
    let name = |row: &Row| format!("{}@{}", row.text("user"), row.text("host"));
    let comes = |row: &Row| !LOCAL.contains(&row.text("host")) && (!row.flag("locked") || there.contains(row.text("user")));
    rows.iter().filter(|row| row.has("locked") && (comes(row) || definers.contains(name(row).as_str()))).map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(columns: &[(&str, &str)]) -> Row {
        Row::new(columns.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect())
    }

    #[test]
    fn who_comes_from_elsewhere_is_there_still_or_lends_his_name_to_a_routine_can_write() {
        let account = |user, host, locked| row(&[("user", user), ("host", host), ("locked", locked)]);
        let accounts = [account("provider", "localhost", "0"), account("former", "%", "1"), account("app", "10.%", "0")];
        let with = |more: &[(&str, &str)]| writers(&[&accounts[..], &[row(more)]].concat());
        assert_eq!(with(&[("User", "provider"), ("Command", "Sleep")]), ["app@10.%"]);
        assert_eq!(with(&[("User", "former"), ("Command", "Sleep")]), ["former@%", "app@10.%"]);
        assert_eq!(with(&[("definer", "former@%")]), ["former@%", "app@10.%"]);
    }
}
