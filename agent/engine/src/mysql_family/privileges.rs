//! The migration login's privileges on a source server. Managed services do not grant `SUPER`. Without it, Regent cannot keep its
//! own writes out of the binlog or take a physical copy, and the operator must block the source's writes by hand.

use std::collections::BTreeSet;

use regent_core::EngineKind;

use super::session::{Call, Session};
use crate::error::EngineError;

const ALL_PRIVILEGES: &str = "ALL PRIVILEGES";

/// Without these, a dump omits objects, sometimes silently.
const READ_PRIVILEGES: [&str; 4] = ["SELECT", "SHOW VIEW", "TRIGGER", "EVENT"];
const COMMON_PRIVILEGES: [&str; 3] = ["PROCESS", "CREATE USER", "REPLICATION SLAVE"];
const MYSQL_PRIVILEGES: [&str; 2] = ["REPLICATION CLIENT", "LOCK TABLES"];
const MARIADB_PRIVILEGES: [&str; 3] = ["BINLOG MONITOR", "SLAVE MONITOR", "CREATE"];

/// A session's privileges, including those of its roles.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoginPrivileges {
    /// `ON *.*`.
    global: BTreeSet<String>,
    may_grant: bool,
    /// Read privileges that are partially revoked for one database (MySQL), such as `SELECT ON shop.*`.
    revoked: Vec<String>,
}

impl LoginPrivileges {
    pub(crate) async fn read(session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let rows = session.rows(call, "SHOW GRANTS").await?;
        Ok(Self::parse(rows.iter().map(super::session::Row::first)))
    }

    fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let mut privileges = Self::default();
        for line in lines {
            let Some((head, rest)) = line.split_once(" ON ") else { continue };
            let (Some((verb, list)), Some(scope)) = (head.split_once(' '), rest.split(' ').next()) else { continue };
            let list = list.split(',').map(str::trim);
            match (verb, scope) {
                ("GRANT", "*.*") => {
                    privileges.global.extend(list.map(str::to_owned));
                    privileges.may_grant |= rest.contains(" WITH GRANT OPTION");
                }
                ("REVOKE", _) => {
                    let matters = |name: &&str| match scope {
                        "`sys`.*" => false,
                        "`mysql`.*" => *name == "SELECT",
                        _ => READ_PRIVILEGES.contains(name),
                    };
                    privileges.revoked.extend(list.filter(matters).map(|name| format!("{name} ON {scope}")));
                }
                _ => {}
            }
        }
        privileges
    }

    fn has(&self, name: &str) -> bool {
        self.global.contains(ALL_PRIVILEGES) || self.global.contains(name)
    }

    /// Whether the login lacks `SUPER`, as on a managed service.
    pub(crate) fn lacks_super(&self) -> bool {
        !self.has("SUPER")
    }

    /// The required privileges that the login lacks. `SUPER` is not required.
    pub(crate) fn missing(&self, kind: EngineKind) -> Vec<String> {
        let specific: &[&str] = if kind == EngineKind::Mariadb { &MARIADB_PRIVILEGES } else { &MYSQL_PRIVILEGES };
        self.missing_with(&[&COMMON_PRIVILEGES, specific].concat())
    }

    /// What even an administrator may lack to see all objects and to create the members' accounts, and those of `more`.
    pub(crate) fn missing_with(&self, more: &[&str]) -> Vec<String> {
        let missing = READ_PRIVILEGES.iter().chain(more).filter(|name| !self.has(name));
        let grants = (!self.may_grant).then_some(&"GRANT OPTION");
        missing.chain(grants).map(|name| (*name).to_owned()).chain(self.revoked.iter().cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANAGED: &str = "GRANT SELECT, INSERT, PROCESS, LOCK TABLES, REPLICATION SLAVE, REPLICATION CLIENT, SHOW VIEW, CREATE USER, \
        EVENT, TRIGGER ON *.* TO `admin`@`%` WITH GRANT OPTION";

    #[test]
    fn login_without_super_can_have_all_required_privileges() {
        let managed = LoginPrivileges::parse([
            MANAGED,
            "GRANT ROLE_ADMIN,SHOW_ROUTINE ON *.* TO `admin`@`%`",
            "GRANT `r`@`%` TO `admin`@`%`",
        ]);
        assert!(managed.lacks_super() && managed.missing(EngineKind::Mysql).is_empty(), "{managed:?}");
        let all =
            LoginPrivileges::parse(["GRANT ALL PRIVILEGES ON *.* TO `mover`@`%` IDENTIFIED BY PASSWORD '*1' WITH GRANT OPTION"]);
        assert!(!all.lacks_super() && all.missing(EngineKind::Mariadb).is_empty(), "{all:?}");
        assert!(LoginPrivileges::parse(["GRANT ALL PRIVILEGES ON `shop`.* TO `app`@`%`"]).lacks_super());
    }

    #[test]
    fn super_replaces_neither_grant_option_nor_read_privileges() {
        let login = LoginPrivileges::parse(["GRANT SELECT, SHOW VIEW, EVENT, SUPER ON *.* TO `mover`@`%`"]);
        assert_eq!(login.missing_with(&[]), ["TRIGGER", "GRANT OPTION"]);
    }

    #[test]
    fn missing_and_partially_revoked_privileges_are_reported() {
        let without = MANAGED.replace(", TRIGGER", "").replace(" WITH GRANT OPTION", "");
        assert_eq!(LoginPrivileges::parse([without.as_str()]).missing(EngineKind::Mysql), ["TRIGGER", "GRANT OPTION"]);
        let revokes =
            ["REVOKE INSERT, TRIGGER ON `mysql`.* FROM `admin`@`%`", "REVOKE SELECT, INSERT ON `hr`.* FROM `admin`@`%`"];
        assert_eq!(LoginPrivileges::parse([MANAGED].into_iter().chain(revokes)).missing(EngineKind::Mysql), ["SELECT ON `hr`.*"]);
    }
}
