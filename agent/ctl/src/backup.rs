//! `regentctl backup`: lists backups, shows their status, or starts one.

use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use regent_client::Method;
use regent_core::Reason;
use regent_core::backup::{BackupStatus, WithComparison, backup_member};
use regent_core::message::ServerStatus;
use regent_core::serving::Serving;
use regent_core::view::{ClusterView, MemberView};
use serde_json::{Value, json};

use crate::args::{BackupCommand, Output};
use crate::client::Client;
use crate::failure::Failure;
use crate::tables;

/// The reply to `GET /backups`.
pub(crate) type Status = WithComparison<BackupStatus>;

/// An archiver counts as stopped if its report is overdue by this much.
const REPORT_GRACE: SignedDuration = SignedDuration::from_secs(60);

/// How long a new primary's archiver may take to read the repository.
const SCAN_WAIT: Duration = Duration::from_secs(15);

/// How long `regentctl list` waits for the backup summary.
const SUMMARY_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn run(client: &Client, command: &BackupCommand, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    match command {
        BackupCommand::List => {
            let status = fetch_status(client, &view).await?;
            let dumps = if status.dumps.is_empty() { String::new() } else { tables::backups(&status.dumps, true) };
            let tables = tables::backups(&status.bases, false) + &dumps;
            crate::print_status(
                output,
                "/backups",
                &json!({ "bases": status.bases, "dumps": status.dumps, "window": status.window, "restorable_ms": status.restorable_ms }),
                || format!("{tables}{}\n{}", format_recovery_window(&status), format_summary(&status, Timestamp::now())),
            )?;
            require_read(&status)
        }
        BackupCommand::Status => {
            let status = fetch_status(client, &view).await?;
            crate::print_status(output, "/backups", &status, || format_summary(&status, Timestamp::now()))?;
            require_read(&status)?;
            let is_healthy = find_problem(&status, Timestamp::now()).is_none() && status.restorable_ms.is_some();
            is_healthy.then_some(()).ok_or_else(|| Failure::Refused("the backups need attention: see above".to_owned()))
        }
        BackupCommand::Now { member } => {
            let target = match member {
                Some(member) => Some(crate::member::find(&view, member)?),
                None => backup_member(&view).and_then(|id| view.members.iter().find(|member| member.id == id)),
            };
            let target = target.ok_or_else(|| Failure::Refused("no member can take a backup".to_owned()))?;
            let witnesses = view.members.iter().filter(|other| member.is_none() && other.server == ServerStatus::Witness);
            let (target, reply) = request_backup(client, target, witnesses).await?;
            crate::print(output, &reply, || {
                let hint = crate::operations::follow_hint(&reply, "`regentctl backup list` shows it when it is complete");
                format!("{} is taking a backup: {hint}", target.name)
            })
        }
    }
}

/// Requests a base backup from `first`, and returns the member that accepted and its reply. After a `WrongMember` refusal, tries
/// the `witnesses` in turn, because `backup.member` can assign the backups to a witness.
async fn request_backup<'v>(
    client: &Client,
    first: &'v MemberView,
    mut witnesses: impl Iterator<Item = &'v MemberView>,
) -> Result<(&'v MemberView, Value), Failure> {
    let mut target = first;
    loop {
        match client.for_members(&[&target.api_address]).send_change(Method::POST, "/backups", &json!({})).await {
            Err(refusal) if refusal.has(Reason::WrongMember) => target = witnesses.next().ok_or(refusal)?,
            reply => return Ok((target, reply?)),
        }
    }
}

/// Fetches the status of the primary's archiver, and gives a new one time to read the repository.
async fn fetch_status(client: &Client, view: &ClusterView) -> Result<Status, Failure> {
    let deadline = Instant::now() + SCAN_WAIT;
    loop {
        let mut status = ask_primary(client, view).await?;
        let is_final = status.archives || find_problem(&status, Timestamp::now()).is_some();
        if is_final || !Serving::of(view).ok || Instant::now() > deadline {
            status.inner.kept = status.kept || is_kept_on_replica(client, view).await;
            return Ok(status);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// The data that a restore replaced stay where they are when the primary changes.
async fn is_kept_on_replica(client: &Client, view: &ClusterView) -> bool {
    let holder = view.kept_by.filter(|holder| Some(*holder) != view.primary);
    let Some(holder) = view.members.iter().find(|member| Some(member.id) == holder) else { return false };
    let agent = client.for_members(&[&holder.api_address]);
    matches!(tokio::time::timeout(SUMMARY_TIMEOUT, agent.get::<BackupStatus>("/backups")).await, Ok(Ok(status)) if status.kept)
}

/// An archiver that has not read the repository reports no backups, which must not pass for an empty repository.
fn require_read(status: &BackupStatus) -> Result<(), Failure> {
    status.archives.then_some(()).ok_or_else(|| unknown_backups("the primary's archiver has not read the repository"))
}

fn unknown_backups(cause: &str) -> Failure {
    Failure::Refused(Reason::Unavailable.tag(format!(
        "the backups are unknown, because {cause}: `regent repository histories` on a member's host lists them without a primary"
    )))
}

async fn ask_primary(client: &Client, view: &ClusterView) -> Result<Status, Failure> {
    let primary = view.members.iter().find(|member: &&MemberView| Some(member.id) == view.primary && !member.id.is_source());
    let primary = primary.ok_or_else(|| unknown_backups(&format!("there is no writable primary ({})", view.status)))?;
    // Try the connected member first: it may be the primary, whose advertised address may be unreachable from here.
    if let Ok(status) = client.get::<Status>("/backups").await
        && (status.member == primary.name || status.member.is_empty() && status.archives)
    {
        return Ok(status);
    }
    client.for_members(&[&primary.api_address]).get("/backups").await.map_err(|failure| match failure {
        Failure::Unreachable(_) => {
            Failure::Unreachable(unknown_backups(&format!("the primary {} does not answer", primary.name)).to_string())
        }
        failure => failure,
    })
}

/// The backup line of `regentctl list`. `None` without backups, or if the connected member is not the primary.
pub(crate) async fn summary_line(client: &Client) -> Option<String> {
    let status = tokio::time::timeout(SUMMARY_TIMEOUT, client.get::<Status>("/backups")).await.ok()?.ok()?;
    status.archives.then(|| format_summary(&status, Timestamp::now()))
}

fn format_summary(status: &Status, now: Timestamp) -> String {
    let ago =
        |ms: u64| Timestamp::from_millisecond(i64::try_from(ms).unwrap_or(0)).ok().map(|at| format_age(now.duration_since(at)));
    let has_failed = status.drill.as_ref().is_some_and(|drill| !drill.error.is_empty());
    let restorable = status.restorable_ms.and_then(ago).map_or_else(
        || if is_unread(status) { "unknown" } else { without_latest(status) }.to_owned(),
        |age| format!("{} up to {age} ago", if has_failed { "archived" } else { "restorable" }),
    );
    let base = status.newest().and_then(|base| ago(base.at_ms)).map(|age| format!("newest base backup {age} ago"));
    let gaps = status.gaps;
    let gaps = (gaps > 0).then(|| format!("{gaps} {}", if gaps == 1 { "gap" } else { "gaps" }));
    let retained = status.kept.then(|| "the replaced data are kept until `regentctl restore --done`".to_owned());
    let activity = Some(status.doing.clone()).filter(|activity| !activity.is_empty());
    let drill = match &status.drill {
        None => base.as_ref().map(|_| "no restore drill yet".to_owned()),
        Some(drill) if !status.drill_not_compared.is_empty() => {
            ago(drill.at_ms).map(|age| format!("{} {age} ago", not_compared(status)))
        }
        Some(drill) if drill.error.is_empty() => {
            ago(drill.at_ms).map(|age| format!("restore drill passed {age} ago in {} s", drill.duration_ms.div_ceil(1000)))
        }
        Some(_) => None,
    };
    let scrub = status.scrub_ms.and_then(ago).map(|age| format!("scrubbed {age} ago"));
    let dump = status.dumps.iter().rfind(|dump| dump.is_usable()).and_then(|dump| ago(dump.at_ms));
    let dump = dump.map(|age| format!("newest dump {age} ago"));
    let parts = [
        Some(restorable),
        base,
        gaps,
        drill,
        scrub,
        dump,
        Some(tables::bytes(status.stored_bytes)),
        activity,
        retained,
        find_problem(status, now),
    ];
    format!("backups: {}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}

pub(crate) fn not_compared(status: &Status) -> String {
    format!("a restore drill compared no rows ({})", Reason::escape(&status.drill_not_compared))
}

/// After a restore, earlier points can still be restored, although the current data cannot.
pub(crate) fn without_latest(status: &BackupStatus) -> &'static str {
    if status.window.is_empty() {
        "nothing can be restored yet"
    } else {
        "only earlier points can be restored, not the current data"
    }
}

/// A problem that needs an operator's attention.
fn find_problem(status: &BackupStatus, now: Timestamp) -> Option<String> {
    let reported_at = Timestamp::from_millisecond(i64::try_from(status.at_ms).unwrap_or(0)).unwrap_or(Timestamp::UNIX_EPOCH);
    let report_age = now.duration_since(reported_at);
    if report_age.as_secs().saturating_sub_unsigned(status.interval_s) > REPORT_GRACE.as_secs() {
        return Some(format!("NO REPORT for {}: `regent archive` is not running on the primary", format_age(report_age)));
    }
    Some(status.trouble.clone()).filter(|error| !error.is_empty())
}

fn format_recovery_window(status: &BackupStatus) -> String {
    let time = |second: u64| Timestamp::from_second(i64::try_from(second).unwrap_or(0)).unwrap_or(Timestamp::UNIX_EPOCH);
    // Round each range's start up and its end down to a second, so that both are valid recovery targets. A base backup without
    // archived WAL or binlog can be restored to only one point in time, which is printed as approximate. If a restore to that
    // time is refused, the error gives the exact time.
    let spans = status.window.iter().map(|(from, to)| match (from / 1000 + 1, to / 1000) {
        (from, to) if from < to => format!("  {} to {}, to any second", time(from), time(to)),
        (_, at) => format!("  about {}", time(at)),
    });
    let spans: Vec<String> = spans.collect();
    match spans.is_empty() {
        true if is_unread(status) => "What can be restored is unknown.".to_owned(),
        true => "Nothing can be restored yet.".to_owned(),
        false => format!("Can be restored:\n{}", spans.join("\n")),
    }
}

/// Whether the archiver may not have read the repository.
fn is_unread(status: &BackupStatus) -> bool {
    status.bases.is_empty() && (!status.archives || !status.trouble.is_empty())
}

/// Formats an age as `4 s`, `12 min`, `5 h` or `3 days`.
pub(crate) fn format_age(age: SignedDuration) -> String {
    match age.as_secs().max(0) {
        seconds @ 0..=119 => format!("{seconds} s"),
        seconds @ 120..=7199 => format!("{} min", seconds / 60),
        seconds @ 7200..=172_799 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use regent_core::backup::BaseStatus;

    use super::*;

    #[test]
    fn backup_summary_shows_age_of_latest_recovery_point_and_problems() {
        let now = Timestamp::from_second(1_000_000).expect("a timestamp");
        let base = BaseStatus { at_ms: 982_000_000, ..BaseStatus::default() };
        let status = BackupStatus {
            at_ms: 999_999_000,
            archives: true,
            restorable_ms: Some(999_996_000),
            window: vec![(982_000_000, 999_996_000)],
            bases: vec![base],
            stored_bytes: 3 << 30,
            ..BackupStatus::default()
        };
        let mut status = Status::new(status, String::new());
        assert_eq!(
            format_summary(&status, now),
            "backups: restorable up to 4 s ago, newest base backup 5 h ago, no restore drill yet, 3.0 GiB"
        );
        assert!(
            format_recovery_window(&status).ends_with("1970-01-12T08:46:41Z to 1970-01-12T13:46:36Z, to any second"),
            "{}",
            format_recovery_window(&status)
        );
        status.inner.at_ms = 999_000_000;
        assert!(format_summary(&status, now).contains("NO REPORT for 16 min"));
        let unread = BackupStatus { at_ms: 999_999_000, trouble: "access denied".to_owned(), ..BackupStatus::default() };
        assert_eq!(format_summary(&Status::new(unread, String::new()), now), "backups: unknown, 0 B, access denied");
    }
}
