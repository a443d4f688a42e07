//! Preflight checks of a PostgreSQL source server: replication blockers, and objects that are not migrated.

use std::time::Duration;

use regent_core::{EngineKind, MemberId, versions};
use regent_supervisor::protocol::FileContent;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::super::session::{SessionGuard, Target};
use super::facts::Facts;
use super::{LARGEST_SEGMENT, inherited};
use crate::config::replication_account;
use crate::error::EngineError;
use crate::examine::{Finding, PreflightReport, SourceProfile};
use crate::external::SourceEndpoint;

/// The minimum WAL, in MiB, that the source must retain while members are cloned.
const MIN_WAL_KEEP_MB: u64 = 1024;
/// How long the `pg_hba.conf` probe waits for a reply to its startup message.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Replication-related results, in addition to [`Facts`].
#[derive(Clone, Debug, Default)]
struct SourceFacts {
    wal_level: String,
    free_wal_senders: u64,
    wal_keep_mb: u64,
    hba_file: String,
    /// The source has `hostssl` rules, so a plaintext probe proves nothing.
    has_tls_rules: bool,
    /// Roles with reserved names that Regent did not create.
    reserved_roles: Vec<String>,
    subscriptions: Vec<String>,
    standbys: Vec<String>,
    unlogged_relations: Vec<String>,
    /// Why `pg_hba.conf` rejects member connections from this machine.
    hba_error: Option<String>,
}

const SOURCE_SQL: &str = "SELECT current_setting('wal_level') AS wal_level, current_setting('hba_file') AS rules_file, \
    greatest(current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication \
    WHERE usename !~ '^regent_m[0-9]+$'), 0)::text AS free_senders, \
    (SELECT string_agg(DISTINCT r.application_name, ', ') FROM pg_stat_replication r WHERE r.usename !~ '^regent_m[0-9]+$' \
    AND r.pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active_pid IS NOT NULL)) AS standbys, \
    (SELECT setting FROM pg_settings WHERE name = 'wal_keep_size') AS kept_mb, (SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = 'regent') AS remark, \
    (SELECT count(*) > 0 FROM pg_hba_file_rules WHERE type = 'hostssl')::text AS tls_rules";

/// The role comment that identifies the accounts of an earlier migration attempt.
pub(in crate::postgres) fn role_comment(cluster: &str) -> String {
    format!("Regent's, for the cluster {cluster}")
}

pub(in crate::postgres) async fn run_preflight(
    target: &Target,
    mut session: SessionGuard<'_>,
    endpoint: &SourceEndpoint,
    members: &[MemberId],
) -> Result<PreflightReport, EngineError> {
    let row = session.row(SOURCE_SQL).await?;
    let mut source = SourceFacts {
        wal_level: row.text("wal_level").to_owned(),
        hba_file: row.text("rules_file").to_owned(),
        has_tls_rules: row.flag("tls_rules"),
        free_wal_senders: row.parse("free_senders").unwrap_or(0),
        wal_keep_mb: row.parse("kept_mb").unwrap_or(0),
        standbys: row.optional("standbys").map(str::to_owned).into_iter().collect(),
        ..SourceFacts::default()
    };
    let owns_roles = endpoint.is_site || row.text("remark").starts_with("Regent's, for the cluster");
    let call = session.call();
    let mut facts = Facts::query(target, session, &endpoint.login).await?;
    if !owns_roles {
        source.reserved_roles.clone_from(&facts.reserved_roles);
    }
    if endpoint.is_site {
        // The source is another Regent site, so do not warn: each site takes its `pg_hba.conf` rules from its own configuration.
        facts.custom_rules.clear();
    }
    for database in &facts.databases {
        let target = target.clone().in_database(database);
        let mut session = target.connect(call).await?;
        let sql = "SELECT format('%s.%s', current_database(), relname) AS name, 'table' AS kind FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') \
             UNION ALL SELECT subname::text, 'subscription' FROM pg_subscription WHERE subenabled \
             AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
        for row in session.rows(sql).await? {
            let list = if row.text("kind") == "table" { &mut source.unlogged_relations } else { &mut source.subscriptions };
            list.push(row.text("name").to_owned());
        }
    }
    let account = replication_account(members.first().copied().unwrap_or(MemberId(1)));
    for replication in [true, false] {
        // Do not probe another Regent site: its rules match a group role, which this account joins only when it is created.
        if !endpoint.is_site && !source.has_tls_rules && source.hba_error.is_none() {
            source.hba_error = probe_hba(endpoint, &account, replication).await;
        }
    }
    let (settings, _file) = inherited::settings(&facts);
    let inherited = SourceProfile { version: facts.version.clone(), settings, ..SourceProfile::default() };
    let summary = format!("{} databases, {} roles", facts.databases.len(), facts.role_count);
    Ok(PreflightReport { findings: collect_findings(&facts, &source, members), holds: summary, heritage: inherited })
}

/// The source's parameters, as a `postgresql.conf` for the data directory.
pub(in crate::postgres) async fn settings(
    target: &Target,
    mut session: SessionGuard<'_>,
    endpoint: &SourceEndpoint,
) -> Result<FileContent, EngineError> {
    let is_fenced = session.row(crate::postgres::external::HBA_STATE).await?.flag("closed");
    let mut facts = Facts::query(target, session, &endpoint.login).await?;
    // Drop the TLS settings, whose certificates are for another host, and `default_transaction_read_only` if Regent set it to
    // block the source's writes.
    facts.settings.retain(|(name, _)| !(name.starts_with("ssl") || is_fenced && name == "default_transaction_read_only"));
    facts.certificates.clear();
    Ok(inherited::settings(&facts).1)
}

fn collect_findings(facts: &Facts, source: &SourceFacts, members: &[MemberId]) -> Vec<Finding> {
    let finding = Finding::for_objects;
    let accounts = members.iter().map(|member| replication_account(*member)).collect::<Vec<_>>().join(",");
    let mut findings: Vec<Finding> = [
        finding(
            true,
            &facts.tablespaces,
            "tablespaces outside of the data directory, which cannot be cloned",
            "ALTER TABLE … SET TABLESPACE pg_default (ALTER DATABASE for whole databases), then DROP TABLESPACE",
        ),
        finding(true, &source.reserved_roles, "roles with names that Regent reserves", "ALTER ROLE … RENAME TO …, or drop them"),
        finding(
            false,
            &source.subscriptions,
            "subscriptions write to it, so its writes cannot be blocked",
            "ALTER SUBSCRIPTION … DISABLE right before the cutover, and enable it in the cluster afterwards",
        ),
        finding(
            false,
            &source.standbys,
            "it has its own standbys: an HA manager would mistake the cutover for a crash, and promote one of them",
            "pause the manager (Patroni, repmgr, Pacemaker) before the cutover, and stop these standbys after it",
        ),
        finding(
            false,
            &source.unlogged_relations,
            "unlogged tables and sequences come without their contents",
            "ALTER TABLE … SET LOGGED where they matter",
        ),
        finding(
            false,
            &facts.logical_slots,
            "logical replication slots are not migrated",
            "recreate each consumer's slot in the cluster",
        ),
        finding(
            false,
            &facts.extensions,
            "every member needs these extensions in the same version",
            "install their packages there before it starts",
        ),
        finding(
            false,
            &facts.custom_rules,
            "pg_hba.conf rules that are not migrated: any client with a password can connect from anywhere",
            "protect the members' ports with a firewall, and revoke CONNECT on databases from roles that should not have it",
        ),
    ]
    .into_iter()
    .flatten()
    .collect();
    let mut refuse =
        |applies: bool, problem: String, remedy: String| findings.extend(applies.then(|| Finding::blocker(problem, remedy)));
    refuse(
        facts.in_recovery,
        "it is a standby of another server".into(),
        "set `source.from` to its primary, or promote it".into(),
    );
    refuse(
        source.wal_level == "minimal",
        "its WAL level is too low for replicas (wal_level=minimal)".into(),
        "ALTER SYSTEM SET wal_level = 'replica', and restart it".into(),
    );
    refuse(
        source.free_wal_senders < members.len() as u64 + 1,
        format!("{} WAL senders are free (max_wal_senders), and {} are needed", source.free_wal_senders, members.len() + 1),
        "ALTER SYSTEM SET max_wal_senders = 20, and restart it".into(),
    );
    refuse(
        facts.segment_bytes > LARGEST_SEGMENT,
        format!("its WAL has segments of {} MiB", facts.segment_bytes >> 20),
        "shut it down cleanly, then pg_resetwal --wal-segsize=16".into(),
    );
    let verdict = versions::check_version(EngineKind::Postgres, &facts.version);
    refuse(verdict.refuses(true), verdict.message, String::new());
    refuse(
        source.wal_keep_mb < MIN_WAL_KEEP_MB,
        format!("it retains {} MiB of WAL for replicas, which would be removed before a clone finishes", source.wal_keep_mb),
        "ALTER SYSTEM SET wal_keep_size = '4GB'; SELECT pg_reload_conf(): what it writes in an hour, 1 GB at least".into(),
    );
    if let Some(reason) = &source.hba_error {
        refuse(
            true,
            format!("it rejects member connections from this machine: {reason}"),
            format!(
                "add to {}, with the addresses of all members: `host replication {accounts} ADDRESS/MASK scram-sha-256` and \
                 `host postgres {accounts} ADDRESS/MASK scram-sha-256`; then SELECT pg_reload_conf()",
                source.hba_file
            ),
        );
    }
    findings
}

/// The error with which `pg_hba.conf` rejects `account`, if it does. The probe needs no password or role, and changes nothing.
async fn probe_hba(endpoint: &SourceEndpoint, account: &str, replication: bool) -> Option<String> {
    let handshake = async {
        let mut stream = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await.ok()?;
        let kind = if replication { "replication\0true\0" } else { "" };
        let params = format!("user\0{account}\0database\0postgres\0{kind}\0");
        let length = u32::try_from(params.len() + 8).ok()?;
        let message = [&length.to_be_bytes()[..], &196_608_u32.to_be_bytes(), params.as_bytes()].concat();
        stream.write_all(&message).await.ok()?;
        let mut head = [0; 5];
        stream.read_exact(&mut head).await.ok()?;
        let size = u32::from_be_bytes([head[1], head[2], head[3], head[4]]).saturating_sub(4).min(8192);
        let mut body = vec![0; size as usize];
        stream.read_exact(&mut body).await.ok()?;
        (head[0] == b'E').then_some(body)
    };
    let error = timeout(STARTUP_TIMEOUT, handshake).await.ok().flatten()?;
    hba_rejection(&error)
}

/// The message of an `ErrorResponse`, if it is a `pg_hba.conf` rejection.
fn hba_rejection(fields: &[u8]) -> Option<String> {
    let texts = fields.split(|byte| *byte == 0).map(|field| String::from_utf8_lossy(field).into_owned());
    let message = texts.filter_map(|text| text.strip_prefix('M').map(str::to_owned)).next()?;
    message.contains("pg_hba.conf").then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> (Facts, SourceFacts) {
        let facts = Facts { version: "17.2".to_owned(), checksums: true, segment_bytes: 16 << 20, ..Facts::default() };
        (
            facts,
            SourceFacts { wal_level: "replica".to_owned(), free_wal_senders: 10, wal_keep_mb: 4096, ..SourceFacts::default() },
        )
    }

    fn check(facts: &Facts, source: &SourceFacts) -> Vec<Finding> {
        collect_findings(facts, source, &[MemberId(1), MemberId(2), MemberId(3)])
    }

    #[test]
    fn ordinary_source_has_no_preflight_findings() {
        let (facts, source) = healthy();
        assert_eq!(check(&facts, &source), []);
    }

    #[test]
    fn replication_blockers_are_refused_with_a_remedy() {
        let (facts, source) = healthy();
        let names = |name: &str| vec![name.to_owned()];
        let cases = [
            (Facts { in_recovery: true, ..facts.clone() }, source.clone(), "standby"),
            (Facts { tablespaces: names("fast"), ..facts.clone() }, source.clone(), "fast"),
            (Facts { segment_bytes: 64 << 20, ..facts.clone() }, source.clone(), "64 MiB"),
            (facts.clone(), SourceFacts { wal_level: "minimal".to_owned(), ..source.clone() }, "wal_level"),
            (facts.clone(), SourceFacts { wal_keep_mb: 0, ..source.clone() }, "0 MiB"),
            (facts.clone(), SourceFacts { free_wal_senders: 3, ..source.clone() }, "max_wal_senders"),
            (facts.clone(), SourceFacts { reserved_roles: names("regent_m1"), ..source.clone() }, "regent_m1"),
            (facts, SourceFacts { hba_error: Some("no entry".to_owned()), ..source }, "no entry"),
        ];
        for (facts, source, expected) in cases {
            let findings = check(&facts, &source);
            assert!(
                findings.len() == 1
                    && findings[0].refuses
                    && findings[0].what.contains(expected)
                    && !findings[0].remedy.is_empty(),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn objects_that_are_not_migrated_cause_warnings() {
        let (mut facts, mut source) = healthy();
        facts.logical_slots = vec!["debezium".to_owned()];
        source.unlogged_relations = vec!["shop.cache".to_owned()];
        source.subscriptions = vec!["feed".to_owned()];
        source.standbys = vec!["spare".to_owned()];
        let findings = check(&facts, &source);
        assert!(findings.iter().all(|finding| !finding.refuses && !finding.remedy.is_empty()), "{findings:?}");
        for expected in ["debezium", "shop.cache", "feed", "spare"] {
            assert!(findings.iter().any(|finding| finding.what.contains(expected)), "{expected}: {findings:?}");
        }
    }

    #[test]
    fn missing_hba_entry_counts_as_an_hba_rejection_but_a_missing_role_does_not() {
        let error = |message: &str| format!("SFATAL\0VFATAL\0C28000\0M{message}\0Fauth.c\0\0").into_bytes();
        let no_entry = "no pg_hba.conf entry for replication connection from host \"10.0.0.1\", user \"regent_m1\"";
        assert_eq!(hba_rejection(&error(no_entry)).as_deref(), Some(no_entry));
        assert_eq!(hba_rejection(&error("role \"regent_m1\" does not exist")), None);
    }
}
