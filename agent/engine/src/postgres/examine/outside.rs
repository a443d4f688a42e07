//! Preflight checks of a PostgreSQL source server: replication blockers, and objects that are not migrated.

use std::time::Duration;

use regent_core::{EngineKind, MemberId, versions};
use regent_supervisor::protocol::FileContent;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::super::session::{Lease, Target};
use super::facts::Facts;
use super::{LARGEST_SEGMENT, inherited};
use crate::config::replication_account;
use crate::error::EngineError;
use crate::examine::{Examined, Finding, Heritage};
use crate::external::Place;

/// Least of the log that a server keeps for members whose copy is just being made, MiB.
const KEEPS_MB: u64 = 1024;
/// A server that lives answers a greeting within this.
const GREETS: Duration = Duration::from_secs(3);

/// What is asked besides [`Facts`].
#[derive(Clone, Debug, Default)]
struct Links {
    wal_level: String,
    /// Streams that it could still serve.
    free_senders: u64,
    kept_mb: u64,
    rules_file: String,
    /// It has rules for connections by TLS: what it says without that proves nothing.
    tls_rules: bool,
    /// Roles of our names that were made for another purpose.
    names_taken: Vec<String>,
    subscriptions: Vec<String>,
    /// Replicas of its own.
    standbys: Vec<String>,
    unlogged: Vec<String>,
    /// Why it lets no member in from this machine.
    shut_out: Option<String>,
}

const LINKS: &str = "SELECT current_setting('wal_level') AS wal_level, current_setting('hba_file') AS rules_file, \
    greatest(current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication \
    WHERE usename !~ '^regent_m[0-9]+$'), 0)::text AS free_senders, \
    (SELECT string_agg(DISTINCT r.application_name, ', ') FROM pg_stat_replication r WHERE r.usename !~ '^regent_m[0-9]+$' \
    AND r.pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE slot_type = 'logical' AND active_pid IS NOT NULL)) AS standbys, \
    (SELECT setting FROM pg_settings WHERE name = 'wal_keep_size') AS kept_mb, (SELECT shobj_description(oid, 'pg_authid') FROM pg_roles WHERE rolname = 'regent') AS remark, \
    (SELECT count(*) > 0 FROM pg_hba_file_rules WHERE type = 'hostssl')::text AS tls_rules";

/// By which the accounts of a former attempt are known.
pub(in crate::postgres) fn remark(cluster: &str) -> String {
    format!("Regent's, for the cluster {cluster}")
}

/// Asks everything.
pub(in crate::postgres) async fn examine(
    target: &Target,
    mut session: Lease<'_>,
    place: &Place,
    members: &[MemberId],
) -> Result<Examined, EngineError> {
    let row = session.row(LINKS).await?;
    let mut links = Links {
        wal_level: row.text("wal_level").to_owned(),
        rules_file: row.text("rules_file").to_owned(),
        tls_rules: row.flag("tls_rules"),
        free_senders: row.parse("free_senders").unwrap_or(0),
        kept_mb: row.parse("kept_mb").unwrap_or(0),
        standbys: row.optional("standbys").map(str::to_owned).into_iter().collect(),
        ..Links::default()
    };
    let ours = place.is_site || row.text("remark").starts_with("Regent's, for the cluster");
    let call = session.call();
    let mut facts = Facts::ask(target, session, &place.login).await?;
    if !ours {
        links.names_taken.clone_from(&facts.names_taken);
    }
    if place.is_site {
        // They are said in the settings of members, there as here.
        facts.rules.clear();
    }
    for database in &facts.databases {
        let target = target.clone().in_database(database);
        let mut session = target.connect(call).await?;
        let found = "SELECT format('%s.%s', current_database(), relname) AS name, 'table' AS kind FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') \
             UNION ALL SELECT subname::text, 'subscription' FROM pg_subscription WHERE subenabled \
             AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
        for row in session.rows(found).await? {
            let list = if row.text("kind") == "table" { &mut links.unlogged } else { &mut links.subscriptions };
            list.push(row.text("name").to_owned());
        }
    }
    let account = replication_account(members.first().copied().unwrap_or(MemberId(1)));
    for replication in [true, false] {
        // A site's rules go by a role that this account gets only when it is made.
        if !place.is_site && !links.tls_rules && links.shut_out.is_none() {
            links.shut_out = shut_out(place, &account, replication).await;
        }
    }
    let (settings, _file) = inherited::settings(&facts);
    let heritage = Heritage { version: facts.version.clone(), settings, ..Heritage::default() };
    let holds = format!("{} databases, {} roles", facts.databases.len(), facts.roles);
    Ok(Examined { findings: judge(&facts, &links, members), holds, heritage })
}

/// People's settings, as a file for the data directory.
pub(in crate::postgres) async fn settings(
    target: &Target,
    mut session: Lease<'_>,
    place: &Place,
) -> Result<FileContent, EngineError> {
    let closed = session.row(crate::postgres::external::RULES).await?.flag("closed");
    let mut facts = Facts::ask(target, session, &place.login).await?;
    // Its certificates name another machine; members have their own.
    facts.settings.retain(|(name, _)| !(name.starts_with("ssl") || closed && name == "default_transaction_read_only"));
    facts.certificates.clear();
    Ok(inherited::settings(&facts).1)
}

fn judge(facts: &Facts, links: &Links, members: &[MemberId]) -> Vec<Finding> {
    let about = Finding::about;
    let accounts = members.iter().map(|member| replication_account(*member)).collect::<Vec<_>>().join(",");
    let mut all: Vec<Finding> = [
        about(
            true,
            &facts.tablespaces,
            "tablespaces outside of the data directory, which cannot be cloned",
            "ALTER TABLE … SET TABLESPACE pg_default (ALTER DATABASE for whole databases), then DROP TABLESPACE",
        ),
        about(true, &links.names_taken, "roles with names that Regent reserves", "ALTER ROLE … RENAME TO …, or drop them"),
        about(
            false,
            &links.subscriptions,
            "subscriptions write to it, so its writes cannot be blocked",
            "ALTER SUBSCRIPTION … DISABLE right before the cutover, and enable it in the cluster afterwards",
        ),
        about(
            false,
            &links.standbys,
            "it has its own standbys: an HA manager would mistake the cutover for a crash, and promote one of them",
            "pause the manager (Patroni, repmgr, Pacemaker) before the cutover, and stop these standbys after it",
        ),
        about(
            false,
            &links.unlogged,
            "unlogged tables and sequences come without their contents",
            "ALTER TABLE … SET LOGGED where they matter",
        ),
        about(
            false,
            &facts.logical_slots,
            "logical replication slots are not migrated",
            "recreate each consumer's slot in the cluster",
        ),
        about(
            false,
            &facts.extensions,
            "every member needs these extensions in the same version",
            "install their packages there before it starts",
        ),
        about(
            false,
            &facts.rules,
            "pg_hba.conf rules that are not migrated: any client with a password can connect from anywhere",
            "protect the members' ports with a firewall, and revoke CONNECT on databases from roles that should not have it",
        ),
    ]
    .into_iter()
    .flatten()
    .collect();
    let mut refuse = |wrong: bool, what: String, remedy: String| all.extend(wrong.then(|| Finding::refuse(what, remedy)));
    refuse(
        facts.in_recovery,
        "it is a standby of another server".into(),
        "set `move_in.from` to its primary, or promote it".into(),
    );
    refuse(
        links.wal_level == "minimal",
        "its WAL level is too low for replicas (wal_level=minimal)".into(),
        "ALTER SYSTEM SET wal_level = 'replica', and restart it".into(),
    );
    refuse(
        links.free_senders < members.len() as u64 + 1,
        format!("{} WAL senders are free (max_wal_senders), and {} are needed", links.free_senders, members.len() + 1),
        "ALTER SYSTEM SET max_wal_senders = 20, and restart it".into(),
    );
    refuse(
        facts.segment > LARGEST_SEGMENT,
        format!("its WAL has segments of {} MiB", facts.segment >> 20),
        "shut it down cleanly, then pg_resetwal --wal-segsize=16".into(),
    );
    let verdict = versions::judge(EngineKind::Postgres, &facts.version);
    refuse(verdict.refuses(true), verdict.message, String::new());
    refuse(
        links.kept_mb < KEEPS_MB,
        format!("it retains {} MiB of WAL for replicas, which would be removed before a clone finishes", links.kept_mb),
        "ALTER SYSTEM SET wal_keep_size = '4GB'; SELECT pg_reload_conf(): what it writes in an hour, 1 GB at least".into(),
    );
    if let Some(why) = &links.shut_out {
        refuse(
            true,
            format!("it rejects member connections from this machine: {why}"),
            format!(
                "add to {}, with the addresses of all members: `host replication {accounts} ADDRESS/MASK scram-sha-256` and \
                 `host postgres {accounts} ADDRESS/MASK scram-sha-256`; then SELECT pg_reload_conf()",
                links.rules_file
            ),
        );
    }
    all
}

/// Whether its rules turn this account away, whatever its password is: asked before there is one, and nothing is changed by it.
async fn shut_out(place: &Place, account: &str, replication: bool) -> Option<String> {
    let greeting = async {
        let mut stream = TcpStream::connect((place.host.as_str(), place.port)).await.ok()?;
        let kind = if replication { "replication\0true\0" } else { "" };
        let words = format!("user\0{account}\0database\0postgres\0{kind}\0");
        let length = u32::try_from(words.len() + 8).ok()?;
        let message = [&length.to_be_bytes()[..], &196_608_u32.to_be_bytes(), words.as_bytes()].concat();
        stream.write_all(&message).await.ok()?;
        let mut head = [0; 5];
        stream.read_exact(&mut head).await.ok()?;
        let size = u32::from_be_bytes([head[1], head[2], head[3], head[4]]).saturating_sub(4).min(8192);
        let mut body = vec![0; size as usize];
        stream.read_exact(&mut body).await.ok()?;
        (head[0] == b'E').then_some(body)
    };
    let said = timeout(GREETS, greeting).await.ok().flatten()?;
    refusal(&said)
}

/// Of an error message, the words that say that no rule lets in.
fn refusal(fields: &[u8]) -> Option<String> {
    let texts = fields.split(|byte| *byte == 0).map(|field| String::from_utf8_lossy(field).into_owned());
    let words = texts.filter_map(|text| text.strip_prefix('M').map(str::to_owned)).next()?;
    words.contains("pg_hba.conf").then_some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> (Facts, Links) {
        let facts = Facts { version: "17.2".to_owned(), checksums: true, segment: 16 << 20, ..Facts::default() };
        (facts, Links { wal_level: "replica".to_owned(), free_senders: 10, kept_mb: 4096, ..Links::default() })
    }

    fn said(facts: &Facts, links: &Links) -> Vec<Finding> {
        judge(facts, links, &[MemberId(1), MemberId(2), MemberId(3)])
    }

    #[test]
    fn an_ordinary_server_can_be_followed() {
        let (facts, links) = good();
        assert_eq!(said(&facts, &links), []);
    }

    #[test]
    fn what_keeps_members_from_it_is_refused_with_a_remedy() {
        let (facts, links) = good();
        let names = |name: &str| vec![name.to_owned()];
        let cases = [
            (Facts { in_recovery: true, ..facts.clone() }, links.clone(), "standby"),
            (Facts { tablespaces: names("fast"), ..facts.clone() }, links.clone(), "fast"),
            (Facts { segment: 64 << 20, ..facts.clone() }, links.clone(), "64 MiB"),
            (facts.clone(), Links { wal_level: "minimal".to_owned(), ..links.clone() }, "wal_level"),
            (facts.clone(), Links { kept_mb: 0, ..links.clone() }, "0 MiB"),
            (facts.clone(), Links { free_senders: 3, ..links.clone() }, "max_wal_senders"),
            (facts.clone(), Links { names_taken: names("regent_m1"), ..links.clone() }, "regent_m1"),
            (facts, Links { shut_out: Some("no entry".to_owned()), ..links }, "no entry"),
        ];
        for (facts, links, words) in cases {
            let all = said(&facts, &links);
            assert!(all.len() == 1 && all[0].refuses && all[0].what.contains(words) && !all[0].remedy.is_empty(), "{all:?}");
        }
    }

    #[test]
    fn what_does_not_come_along_is_told() {
        let (mut facts, mut links) = good();
        facts.logical_slots = vec!["debezium".to_owned()];
        links.unlogged = vec!["shop.cache".to_owned()];
        links.subscriptions = vec!["feed".to_owned()];
        links.standbys = vec!["spare".to_owned()];
        let all = said(&facts, &links);
        assert!(all.iter().all(|finding| !finding.refuses && !finding.remedy.is_empty()), "{all:?}");
        for words in ["debezium", "shop.cache", "feed", "spare"] {
            assert!(all.iter().any(|finding| finding.what.contains(words)), "{words}: {all:?}");
        }
    }

    #[test]
    fn only_rules_turn_an_account_away_that_is_not_there_yet() {
        let error = |words: &str| format!("SFATAL\0VFATAL\0C28000\0M{words}\0Fauth.c\0\0").into_bytes();
        let none = "no pg_hba.conf entry for replication connection from host \"10.0.0.1\", user \"regent_m1\"";
        assert_eq!(refusal(&error(none)).as_deref(), Some(none));
        assert_eq!(refusal(&error("role \"regent_m1\" does not exist")), None);
    }
}
