//! Adoption preflight checks for PostgreSQL: see [`crate::examine`].

mod facts;
mod inherited;
pub(super) mod outside;

use regent_core::{EngineKind, Position};

use self::facts::Facts;
use crate::error::EngineError;
use crate::examine::{Access, Examined, Finding, Heritage, Holdings, is_taken};

/// Beyond it the least size of the WAL would have to be raised on every member.
const LARGEST_SEGMENT: u64 = 32 << 20;

/// Libraries of other products that promote by themselves.
const MANAGERS: [&str; 3] = ["repmgr", "pg_auto_failover", "pgautofailover"];

pub(crate) async fn examine(access: &Access) -> Result<Examined, EngineError> {
    Ok(conclude(&Facts::read(access).await?))
}

/// All that follows from the facts.
fn conclude(facts: &Facts) -> Examined {
    let (settings, file) = inherited::settings(facts);
    let mut files = inherited::certificates(facts);
    files.push(file);
    let heritage = Heritage {
        version: facts.version.clone(),
        superuser: facts.superuser.clone(),
        upstream: facts.upstream.clone(),
        writable: !facts.in_recovery,
        held: Holdings { system_id: facts.system_id.clone(), position: facts.position.clone().map(Position::Postgres) },
        followers: facts.followers.clone(),
        settings,
        files,
        rules: (!facts.rules.is_empty()).then(|| facts.doors.clone()),
        taken: facts.settings.iter().filter(|(name, _)| is_taken(EngineKind::Postgres, name)).cloned().collect(),
        ..Heritage::default()
    };
    let holds = format!("{} databases, {} roles", facts.databases.len(), facts.roles);
    Examined { findings: judge(facts), holds, heritage }
}

fn judge(facts: &Facts) -> Vec<Finding> {
    let about = Finding::about;
    let mut all: Vec<Finding> = [
        about(
            true,
            &facts.tablespaces,
            "tablespaces outside of the data directory",
            "ALTER TABLE … SET TABLESPACE pg_default (ALTER DATABASE for whole databases), then DROP TABLESPACE",
        ),
        about(
            true,
            &facts.unlogged,
            "unlogged tables and sequences would lose their contents: a member's server begins as a standby, which empties them",
            "ALTER TABLE or ALTER SEQUENCE … SET LOGGED, or TRUNCATE where the rows do not matter",
        ),
        about(true, &facts.names_taken, "roles with names that Regent reserves", "ALTER ROLE … RENAME TO …, or drop them"),
        about(
            true,
            &facts.logical_slots,
            "logical replication slots: with wal_level=replica the server does not start",
            "stop their consumers, then SELECT pg_drop_replication_slot('…')",
        ),
        about(
            true,
            &facts.physical_slots,
            "replication slots of standbys that will not be members: they would retain WAL indefinitely",
            "stop those standbys, then SELECT pg_drop_replication_slot('…')",
        ),
        about(
            true,
            &facts.followers,
            "standbys or backups stream from it",
            "run `regent adopt --set-aside` on its replicas' machines to stop them and keep their data; stop any other consumers",
        ),
        about(
            true,
            &facts.resorted,
            "the collation has changed since the indexes were built",
            "REINDEX DATABASE in each, then ALTER DATABASE … REFRESH COLLATION VERSION",
        ),
        about(
            false,
            &facts.without_password,
            "these roles have no password and cannot log in where members require one",
            "ALTER ROLE … PASSWORD",
        ),
        about(
            false,
            &facts.extensions,
            "every member needs these extensions in the same version",
            "install their packages on each member before it is cloned",
        ),
    ]
    .into_iter()
    .flatten()
    .collect();
    if !facts.rules.is_empty() {
        all.extend(about(
            true,
            &facts.misread,
            "its client authentication rules, which would be migrated, have errors",
            "correct or remove these lines, then SELECT pg_reload_conf()",
        ));
    }
    all.extend(state(facts));
    let preloaded = facts.setting("shared_preload_libraries");
    if MANAGERS.iter().any(|manager| preloaded.contains(manager)) {
        all.push(Finding::refuse(
            format!("another HA manager controls this server (shared_preload_libraries: {preloaded})"),
            "stop it, and remove it from shared_preload_libraries",
        ));
    }
    all
}

fn state(facts: &Facts) -> Vec<Finding> {
    let mut all = Vec::new();
    if facts.in_recovery {
        all.push(Finding::refuse("it is a standby of another server", "adopt that one, or promote this one first (pg_promote)"));
    }
    if facts.segment > LARGEST_SEGMENT {
        all.push(Finding::refuse(
            format!("its WAL has segments of {} MiB", facts.segment >> 20),
            "shut it down cleanly, then pg_resetwal --wal-segsize=16",
        ));
    }
    if facts.prepared > 0 {
        all.push(Finding::tell(
            format!("{} prepared transactions will keep holding their locks", facts.prepared),
            "pg_prepared_xacts lists them: COMMIT PREPARED or ROLLBACK PREPARED",
        ));
    }
    if !facts.pending.is_empty() {
        all.push(Finding::tell(
            format!("settings that are pending a restart will take effect: {}", crate::examine::some(&facts.pending)),
            "",
        ));
    }
    if !facts.checksums {
        all.push(Finding::tell(
            "data checksums are off: disk corruption goes undetected",
            "pg_checksums --enable while it is stopped, before the adoption",
        ));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    fn good() -> Facts {
        Facts { checksums: true, segment: 16 << 20, ..Facts::default() }
    }

    /// Exactly this is refused, with a remedy.
    fn says(facts: &Facts, words: &str) {
        let all: Vec<Finding> = judge(facts).into_iter().filter(|finding| finding.refuses).collect();
        assert!(all.len() == 1 && all[0].what.contains(words) && !all[0].remedy.is_empty(), "{all:?}");
    }

    #[test]
    fn an_ordinary_server_is_not_refused() {
        assert_eq!(judge(&good()), []);
    }

    #[test]
    fn a_standby_is_refused() {
        says(&Facts { in_recovery: true, ..good() }, "standby of another server");
    }

    #[test]
    fn slots_that_nobody_could_serve_are_refused_by_name() {
        says(&Facts { logical_slots: names(&["debezium"]), ..good() }, "debezium");
        says(&Facts { physical_slots: names(&["standby1"]), ..good() }, "standby1");
    }

    #[test]
    fn tablespaces_and_names_of_regents_own_are_refused() {
        says(&Facts { tablespaces: names(&["fast"]), ..good() }, "fast");
        says(&Facts { names_taken: names(&["regent_m1"]), ..good() }, "regent_m1");
    }

    #[test]
    fn rows_that_the_first_start_would_take_away_are_refused() {
        says(&Facts { unlogged: names(&["shop.cache"]), ..good() }, "shop.cache");
    }

    #[test]
    fn indexes_in_another_order_are_refused() {
        says(&Facts { resorted: names(&["shop"]), ..good() }, "collation has changed");
    }

    #[test]
    fn large_segments_other_managers_and_readers_are_refused() {
        says(&Facts { segment: 64 << 20, ..good() }, "64 MiB");
        says(&Facts { followers: names(&["walreceiver from 10.0.0.2"]), ..good() }, "walreceiver");
        says(&Facts { settings: vec![("shared_preload_libraries".into(), "repmgr".into())], ..good() }, "another HA manager");
    }

    #[test]
    fn what_people_should_know_is_told_and_keeps_nobody_from_adopting() {
        let facts = Facts {
            without_password: names(&["postgres"]),
            extensions: names(&["postgis 3.3.2"]),
            prepared: 1,
            pending: names(&["max_connections"]),
            ..Facts::default()
        };
        let told = judge(&facts);
        assert!(told.iter().all(|finding| !finding.refuses), "{told:?}");
        for words in ["postgres", "postgis 3.3.2", "prepared", "max_connections", "checksums"] {
            assert!(told.iter().any(|finding| finding.what.contains(words)), "{words}: {told:?}");
        }
    }
}
