//! The login's privileges on a source server. Managed services withhold `SUPER`: then no write can bypass the binlog, no physical
//! copy is possible, and only the operator can block writes.

use std::collections::BTreeSet;

use regent_core::EngineKind;

use super::session::{Call, Session};
use crate::error::EngineError;

const ALL: &str = "ALL PRIVILEGES";

/// Without the first four a dump leaves things out, some of them in silence.
const READS: [&str; 4] = ["SELECT", "SHOW VIEW", "TRIGGER", "EVENT"];
const OF_BOTH: [&str; 3] = ["PROCESS", "CREATE USER", "REPLICATION SLAVE"];
const OF_MYSQL: [&str; 2] = ["REPLICATION CLIENT", "LOCK TABLES"];
const OF_MARIADB: [&str; 3] = ["BINLOG MONITOR", "SLAVE MONITOR", "CREATE"];

/// Those of a session, by its roles too.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoginPrivileges {
    /// `ON *.*`.
    everywhere: BTreeSet<String>,
    may_grant: bool,
    /// Rights to read that were taken back for one database (MySQL): `SELECT ON shop.*`.
    withheld: Vec<String>,
}

// === impl LoginPrivileges ===

impl LoginPrivileges {
    pub(crate) async fn ask(session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let rows = session.rows(call, "SHOW GRANTS").await?;
        Ok(Self::of(rows.iter().map(super::session::Row::first)))
    }

    fn of<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let mut rights = Self::default();
        for line in lines {
            let Some((said, rest)) = line.split_once(" ON ") else { continue };
            let (Some((verb, list)), Some(place)) = (said.split_once(' '), rest.split(' ').next()) else { continue };
            let list = list.split(',').map(str::trim);
            match (verb, place) {
                ("GRANT", "*.*") => {
                    rights.everywhere.extend(list.map(str::to_owned));
                    rights.may_grant |= rest.contains(" WITH GRANT OPTION");
                }
                ("REVOKE", _) => {
                    let matters = |right: &&str| match place {
                        "`sys`.*" => false,
                        "`mysql`.*" => *right == "SELECT",
                        _ => READS.contains(right),
                    };
                    rights.withheld.extend(list.filter(matters).map(|right| format!("{right} ON {place}")));
                }
                _ => {}
            }
        }
        rights
    }

    fn has(&self, right: &str) -> bool {
        self.everywhere.contains(ALL) || self.everywhere.contains(right)
    }

    /// Whether the server is somebody else's to run.
    pub(crate) fn is_limited(&self) -> bool {
        !self.has("SUPER")
    }

    /// What even a limited login needs, and this one has not.
    pub(crate) fn lacks(&self, kind: EngineKind) -> Vec<String> {
        let own: &[&str] = if kind == EngineKind::Mariadb { &OF_MARIADB } else { &OF_MYSQL };
        let missing = READS.iter().chain(&OF_BOTH).chain(own).filter(|right| !self.has(right));
        let grants = (!self.may_grant).then_some(&"GRANT OPTION");
        missing.chain(grants).map(|right| (*right).to_owned()).chain(self.withheld.iter().cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANAGED: &str = "GRANT SELECT, INSERT, PROCESS, LOCK TABLES, REPLICATION SLAVE, REPLICATION CLIENT, SHOW VIEW, CREATE USER, \
        EVENT, TRIGGER ON *.* TO `admin`@`%` WITH GRANT OPTION";

    #[test]
    fn a_login_without_super_is_limited_and_may_be_enough() {
        let managed =
            LoginPrivileges::of([MANAGED, "GRANT ROLE_ADMIN,SHOW_ROUTINE ON *.* TO `admin`@`%`", "GRANT `r`@`%` TO `admin`@`%`"]);
        assert!(managed.is_limited() && managed.lacks(EngineKind::Mysql).is_empty(), "{managed:?}");
        let all =
            LoginPrivileges::of(["GRANT ALL PRIVILEGES ON *.* TO `mover`@`%` IDENTIFIED BY PASSWORD '*1' WITH GRANT OPTION"]);
        assert!(!all.is_limited() && all.lacks(EngineKind::Mariadb).is_empty(), "{all:?}");
        assert!(LoginPrivileges::of(["GRANT ALL PRIVILEGES ON `shop`.* TO `app`@`%`"]).is_limited());
    }

    #[test]
    fn what_a_dump_would_leave_out_is_named() {
        let without = MANAGED.replace(", TRIGGER", "").replace(" WITH GRANT OPTION", "");
        assert_eq!(LoginPrivileges::of([without.as_str()]).lacks(EngineKind::Mysql), ["TRIGGER", "GRANT OPTION"]);
        let taken = ["REVOKE INSERT, TRIGGER ON `mysql`.* FROM `admin`@`%`", "REVOKE SELECT, INSERT ON `hr`.* FROM `admin`@`%`"];
        assert_eq!(LoginPrivileges::of([MANAGED].into_iter().chain(taken)).lacks(EngineKind::Mysql), ["SELECT ON `hr`.*"]);
    }
}
