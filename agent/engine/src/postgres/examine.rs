//! Preflight checks before Regent takes over (adopts) an existing PostgreSQL server: see [`crate::examine`].

mod facts;
mod inherited;
pub(super) mod source;

use regent_core::Position;

use self::facts::Facts;
use super::managed;
use super::settings::DEFAULTS;
use crate::error::EngineError;
use crate::examine::{Finding, PreflightReport, ServerPosition, SocketLogin, SourceProfile};

/// The largest supported WAL segment size. Larger ones would require raising `min_wal_size` on every member.
const LARGEST_SEGMENT: u64 = 32 << 20;

/// Preloaded libraries of other HA managers, which promote on their own.
const HA_MANAGERS: [&str; 3] = ["repmgr", "pg_auto_failover", "pgautofailover"];

pub(crate) async fn run_preflight(login: &SocketLogin) -> Result<PreflightReport, EngineError> {
    Ok(build_report(&Facts::read(login).await?))
}

fn build_report(facts: &Facts) -> PreflightReport {
    let (settings, file) = inherited::settings(facts);
    let mut files = inherited::certificates(facts);
    files.push(file);
    let inherited = SourceProfile {
        version: facts.version.clone(),
        superuser: facts.superuser.clone(),
        upstream: facts.upstream.clone(),
        writable: !facts.in_recovery,
        held: ServerPosition { system_id: facts.system_id.clone(), position: facts.position.clone().map(Position::Postgres) },
        followers: facts.standbys.clone(),
        settings,
        files,
        rules: (!facts.custom_rules.is_empty()).then(|| facts.auth_files.clone()),
        taken: facts.settings.iter().filter(|(name, _)| inherited::is_left_behind(name)).cloned().collect(),
        ..SourceProfile::default()
    };
    let summary = format!("{} databases, {} roles", facts.databases.len(), facts.role_count);
    let findings = collect_findings(facts).into_iter().chain([changed_defaults(facts)]).collect();
    PreflightReport { findings, holds: summary, heritage: inherited }
}

fn changed_defaults(facts: &Facts) -> Finding {
    let is_unset = |line: &&str| !facts.settings.iter().any(|(name, _)| line.starts_with(&format!("{name} ")));
    let defaults = DEFAULTS.iter().copied().filter(is_unset).map(str::to_owned);
    let values = Vec::from_iter(defaults.chain(managed::noticeable())).join(", ");
    Finding::warning(format!("Regent sets these values: {values}"), "docs/reference/differences.md gives the reasons")
}

fn collect_findings(facts: &Facts) -> Vec<Finding> {
    let finding = Finding::for_objects;
    let mut findings: Vec<Finding> = [
        finding(
            true,
            &facts.tablespaces,
            "tablespaces outside of the data directory",
            "ALTER TABLE … SET TABLESPACE pg_default (ALTER DATABASE for whole databases), then DROP TABLESPACE",
        ),
        finding(
            true,
            &facts.unlogged_relations,
            "unlogged tables and sequences would lose their contents: a member's server begins as a standby, which empties them",
            "ALTER TABLE or ALTER SEQUENCE … SET LOGGED, or TRUNCATE where the rows do not matter",
        ),
        finding(true, &facts.reserved_roles, "roles with names that Regent reserves", "ALTER ROLE … RENAME TO …, or drop them"),
        finding(
            true,
            &facts.logical_slots,
            "logical replication slots: with wal_level=replica the server does not start",
            "stop their consumers, then SELECT pg_drop_replication_slot('…')",
        ),
        finding(
            true,
            &facts.physical_slots,
            "replication slots of standbys that will not be members: they would retain WAL indefinitely",
            "stop those standbys, then SELECT pg_drop_replication_slot('…')",
        ),
        finding(
            true,
            &facts.standbys,
            "standbys or backups stream from it",
            "run `regent adopt --set-aside` on its replicas' machines to stop them and keep their data; stop any other consumers",
        ),
        finding(
            true,
            &facts.stale_collations,
            "the collation has changed since the indexes were built",
            "REINDEX DATABASE in each, then ALTER DATABASE … REFRESH COLLATION VERSION",
        ),
        finding(
            false,
            &facts.roles_without_password,
            "these roles have no password and cannot log in where members require one",
            "ALTER ROLE … PASSWORD",
        ),
        finding(
            false,
            &facts.extensions,
            "every member needs these extensions in the same version",
            "install their packages on each member before it is cloned",
        ),
    ]
    .into_iter()
    .flatten()
    .collect();
    if !facts.custom_rules.is_empty() {
        findings.extend(finding(
            true,
            &facts.rule_errors,
            "its client authentication rules, which would be migrated, have errors",
            "correct or remove these lines, then SELECT pg_reload_conf()",
        ));
    }
    findings.extend(check_state(facts));
    let preloaded = facts.setting("shared_preload_libraries");
    if HA_MANAGERS.iter().any(|manager| preloaded.contains(manager)) {
        findings.push(Finding::blocker(
            format!("another HA manager controls this server (shared_preload_libraries: {preloaded})"),
            "stop it, and remove it from shared_preload_libraries",
        ));
    }
    findings
}

fn check_state(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if facts.in_recovery {
        findings.push(Finding::blocker(
            "it is a standby of another server",
            "adopt that one, or promote this one first (pg_promote)",
        ));
    }
    if facts.segment_bytes > LARGEST_SEGMENT {
        findings.push(Finding::blocker(
            format!("its WAL has segments of {} MiB", facts.segment_bytes >> 20),
            "shut it down cleanly, then pg_resetwal --wal-segsize=16",
        ));
    }
    if facts.prepared_xacts > 0 {
        findings.push(Finding::warning(
            format!("{} prepared transactions will keep holding their locks", facts.prepared_xacts),
            "pg_prepared_xacts lists them: COMMIT PREPARED or ROLLBACK PREPARED",
        ));
    }
    if !facts.pending_restart.is_empty() {
        findings.push(Finding::warning(
            format!(
                "settings that are pending a restart will take effect: {}",
                crate::examine::short_list(&facts.pending_restart)
            ),
            "",
        ));
    }
    if !facts.checksums {
        findings.push(Finding::warning(
            "data checksums are off: disk corruption goes undetected",
            "pg_checksums --enable while it is stopped, before the adoption",
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &[&str]) -> Vec<String> {
        list.iter().map(|name| (*name).to_owned()).collect()
    }

    fn healthy() -> Facts {
        Facts { checksums: true, segment_bytes: 16 << 20, ..Facts::default() }
    }

    /// Asserts that exactly one finding blocks the adoption, and that it has a remedy.
    fn assert_refused(facts: &Facts, expected: &str) {
        let findings: Vec<Finding> = collect_findings(facts).into_iter().filter(|finding| finding.refuses).collect();
        assert!(findings.len() == 1 && findings[0].what.contains(expected) && !findings[0].remedy.is_empty(), "{findings:?}");
    }

    #[test]
    fn ordinary_server_has_no_preflight_findings() {
        assert_eq!(collect_findings(&healthy()), []);
    }

    #[test]
    fn adopting_a_standby_is_refused() {
        assert_refused(&Facts { in_recovery: true, ..healthy() }, "standby of another server");
    }

    #[test]
    fn replication_slots_block_adoption_and_are_named() {
        assert_refused(&Facts { logical_slots: names(&["debezium"]), ..healthy() }, "debezium");
        assert_refused(&Facts { physical_slots: names(&["standby1"]), ..healthy() }, "standby1");
    }

    #[test]
    fn tablespaces_and_reserved_role_names_are_refused() {
        assert_refused(&Facts { tablespaces: names(&["fast"]), ..healthy() }, "fast");
        assert_refused(&Facts { reserved_roles: names(&["regent_m1"]), ..healthy() }, "regent_m1");
    }

    #[test]
    fn unlogged_tables_with_rows_are_refused() {
        assert_refused(&Facts { unlogged_relations: names(&["shop.cache"]), ..healthy() }, "shop.cache");
    }

    #[test]
    fn collation_change_is_refused() {
        assert_refused(&Facts { stale_collations: names(&["shop"]), ..healthy() }, "collation has changed");
    }

    #[test]
    fn large_segments_ha_managers_and_standbys_are_refused() {
        assert_refused(&Facts { segment_bytes: 64 << 20, ..healthy() }, "64 MiB");
        assert_refused(&Facts { standbys: names(&["walreceiver from 10.0.0.2"]), ..healthy() }, "walreceiver");
        assert_refused(
            &Facts { settings: vec![("shared_preload_libraries".into(), "repmgr".into())], ..healthy() },
            "another HA manager",
        );
    }

    #[test]
    fn warnings_do_not_block_adoption() {
        let facts = Facts {
            roles_without_password: names(&["postgres"]),
            extensions: names(&["postgis 3.3.2"]),
            prepared_xacts: 1,
            pending_restart: names(&["max_connections"]),
            ..Facts::default()
        };
        let findings = collect_findings(&facts);
        assert!(findings.iter().all(|finding| !finding.refuses), "{findings:?}");
        for expected in ["postgres", "postgis 3.3.2", "prepared", "max_connections", "checksums"] {
            assert!(findings.iter().any(|finding| finding.what.contains(expected)), "{expected}: {findings:?}");
        }
    }
}
