//! Table output. Colours only on a terminal, and not when `NO_COLOR` is set.

use comfy_table::presets::NOTHING;
use comfy_table::{Cell, CellAlignment, Color, ContentArrangement, Table};
use regent_core::backup::BaseStatus;
use regent_core::health::{Answer, Health};
use regent_core::message::{Role, ServerStatus};
use regent_core::serving::Serving;
use regent_core::state::{HistoryEntry, Outcome, Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId, Reason};

/// The phases of a failover or switchover, in order. In `freeze`, replicas stop receiving from the old primary.
const PHASES: [&str; 6] = ["detect", "fence", "freeze", "choose", "promote", "publish"];

/// The output of `regentctl list`: a headline, the members and any warnings.
pub(crate) fn cluster(view: &ClusterView) -> String {
    // A pod's name is its host's, and a cluster on one machine has only one.
    let has_hosts =
        view.members.iter().any(|member| !member.host().starts_with(&member.name) && member.host() != view.members[0].host());
    let mut headings = vec!["MEMBER", "ROLE", "EPOCH", "POSITION", "LAG", "LEASE", "SYNC", "WHY NOT"];
    headings.splice(3..3, has_hosts.then_some("HOST"));
    let mut table = new_table(&headings);
    for member in &view.members {
        let mut row = member_row(member, view);
        row.splice(3..3, has_hosts.then(|| Cell::new(member.host())));
        table.add_row(row);
    }
    // Without a Raft leader, no failover can begin.
    let estimate = view.estimated_failover_ms().filter(|_| view.leader.is_some());
    let estimate = estimate.map(|ms| format!("estimated failover time: {:.1} s\n", ms as f64 / 1000.0));
    format!("{}\n{table}\n{}{}{}", headline(view), estimate.unwrap_or_default(), warnings(view), ca_rotation_note(view))
}

fn ca_rotation_note(view: &ClusterView) -> &'static str {
    let is_rotating = view.members.iter().filter_map(|member| member.certificate.as_ref()).any(|cert| cert.believes.len() > 1);
    if is_rotating { "members trust two CAs: 'regentctl certs' shows the progress of the rotation\n" } else { "" }
}

/// One line per warning. Warnings need attention although the cluster works.
fn warnings(view: &ClusterView) -> String {
    let lines_of = |member: &MemberView| {
        member.warnings.iter().map(|text| format!("warning: {}: {text}\n", member.name)).collect::<String>()
    };
    view.members.iter().map(lines_of).collect()
}

/// A summary of the cluster's state.
pub(crate) fn headline(view: &ClusterView) -> String {
    let engine = view.engine.map_or("not created", EngineKind::as_str);
    let serving = Serving::of(view);
    let phase = match &view.phase {
        None => "no primary yet".to_owned(),
        Some(Phase::Appointed) => "appointed".to_owned(),
        Some(Phase::Serving) if serving.ok => "serving".to_owned(),
        Some(Phase::Serving) => "NOT SERVING".to_owned(),
        Some(Phase::Vacated { reason, .. }) => format!("vacated: {reason}"),
    };
    let mode = match view.sync.mode {
        SyncMode::Sync => format!("sync, {} of {} acknowledge", view.sync.required_acks, view.sync.members.len()),
        SyncMode::Degraded => "DEGRADED: commits wait for no replica".to_owned(),
        SyncMode::Async => "async".to_owned(),
        SyncMode::Outside => "the source server is the primary".to_owned(),
    };
    let leader = view.leader.map_or_else(|| "NONE".to_owned(), |leader| name(view, leader));
    let mut line = format!("{}  {engine}  epoch {}, {phase}  {mode}  raft leader {leader}", view.name, view.epoch.0);
    if view.stopped {
        line.push_str("  STOPPED");
    }
    if view.paused {
        line.push_str("  PAUSED");
    }
    if let Some(to) = &view.switchover {
        line.push_str(&format!("  switchover {to}"));
    }
    if !view.status.is_empty() && view.status != serving.message {
        line.push_str(&format!("\n{}", view.status));
    }
    if !serving.ok {
        line.push_str(&format!("\n{}\nhint: {}", not_serving(&serving), serving.remedy));
    }
    line
}

/// Why a write would fail, with the reason code.
pub(crate) fn not_serving(serving: &Serving) -> String {
    // A server takes writes without its agent until the lease ends.
    let state =
        if serving.cause() == Some(Reason::MemberUnreachable) { "no writable primary is known" } else { "no writable primary" };
    let code = format!(" [{}]", serving.reason);
    format!("{state}: {}{code}", serving.message.replace(&code, ""))
}

/// Promotions and aborted switchovers, oldest first.
pub(crate) fn history(view: &ClusterView) -> String {
    let mut table = new_table(&["EPOCH", "TIME", "PRIMARY", "FORMER", "REASON", "OUTCOME", "GAP", "PHASES", "LOST", "WHY"]);
    // The source's present address may not be the one that it had then.
    let name = |id: MemberId| if id.is_source() { "the source server".to_owned() } else { name(view, id) };
    for entry in &view.history {
        let time = i64::try_from(entry.at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let color = if matches!(entry.outcome, Outcome::Failed | Outcome::GivenUp) { Color::Red } else { Color::Reset };
        table.add_row([
            number_cell(entry.epoch.0.to_string()),
            Cell::new(time.map_or_else(String::new, |time| time.to_string())),
            Cell::new(name(entry.member)),
            Cell::new(entry.former.map_or_else(String::new, name)),
            Cell::new(variant_name(&entry.reason)),
            Cell::new(variant_name(&entry.outcome)).fg(color),
            number_cell(milliseconds(entry.until_writable_ms())),
            Cell::new(phases(entry)),
            number_cell(loss(entry, view)),
            Cell::new(&entry.why),
        ]);
    }
    format!("{table}\n")
}

pub(crate) fn loss(entry: &HistoryEntry, view: &ClusterView) -> String {
    match (entry.lost, entry.has_uncounted_loss()) {
        // Only the other site knows whether it has this site's last writes.
        (0, false) if entry.is_handover() => "see the other site".to_owned(),
        (0, false) => "0".to_owned(),
        (0, true) => "unknown".to_owned(),
        (lost, false) => format_log_amount(lost, view),
        (lost, true) => format!("{} or more", format_log_amount(lost, view)),
    }
}

/// Formats the phase durations as `fence 12.5 ms, promote 21 ms`.
pub(crate) fn phases(entry: &HistoryEntry) -> String {
    // After `regentctl stop` there is no failure to detect, so label the first phase as the time spent stopped.
    let label = |phase: &'static str| if phase == "detect" && entry.is_planned_start() { "stopped" } else { phase };
    let known =
        PHASES.iter().filter_map(|phase| Some(format!("{} {}", label(phase), milliseconds(*entry.phases_ms.get(*phase)?))));
    known.collect::<Vec<_>>().join(", ")
}

/// Formats a duration as `12.5 ms` or `3.2 s`.
pub(crate) fn milliseconds(ms: f64) -> String {
    match ms {
        ms if ms >= 1000.0 => format!("{:.1} s", ms / 1000.0),
        ms if ms >= 100.0 => format!("{ms:.0} ms"),
        ms => format!("{ms:.1} ms"),
    }
}

/// The member's name, or its ID if it is no longer in the cluster.
pub(crate) fn name(view: &ClusterView, id: MemberId) -> String {
    let unknown = || if id.is_source() { "the source server".to_owned() } else { id.to_string() };
    view.members.iter().find(|member| member.id == id).map_or_else(unknown, |member| member.name.clone())
}

/// The JSON name of a unit enum variant.
pub(crate) fn variant_name(value: &impl serde::Serialize) -> String {
    serde_json::to_value(value).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// The members with their Raft roles and addresses.
pub(crate) fn members(view: &ClusterView) -> String {
    let mut table = new_table(&["ID", "MEMBER", "RAFT", "PEER", "API", "DATABASE"]);
    for member in &view.members {
        table.add_row([
            member.id.to_string(),
            member.name.clone(),
            if member.standing.is_empty() { "voter".to_owned() } else { member.standing.clone() },
            member.peer_address.clone(),
            member.api_address.clone(),
            member.database_address.clone(),
        ]);
    }
    format!("{table}\n")
}

/// Each member's certificate and trusted CAs.
pub(crate) fn certificates(view: &ClusterView) -> String {
    let mut table = new_table(&["MEMBER", "EXPIRES", "CA", "TRUSTS"]);
    for member in &view.members {
        let Some(certificate) = &member.certificate else {
            table.add_row([member.name.as_str(), "", "", "unknown: its agent is unreachable or of an older release"]);
            continue;
        };
        let expiry = i64::try_from(certificate.ends).ok().and_then(|expiry| jiff::Timestamp::from_second(expiry).ok());
        let trusted = certificate.believes.join(", ");
        let expiry = expiry.map_or_else(String::new, |expiry| expiry.to_string());
        table.add_row([&member.name, &expiry, &certificate.signed_by, &trusted]);
    }
    format!("{table}\n")
}

/// Base backups or dumps, oldest first. Only base backups are verified.
pub(crate) fn backups(bases: &[BaseStatus], are_dumps: bool) -> String {
    let [kind, verified, unverified] = if are_dumps { ["DUMP", "", ""] } else { ["BACKUP", "VERIFIED", "no"] };
    let mut table = new_table(&[kind, "TIME", "BY", "SIZE", "STORED", verified, "HISTORY"]);
    for base in bases {
        let at = i64::try_from(base.at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        table.add_row([
            Cell::new(&base.id),
            // Not rounded: without the archive, a backup can be restored only to exactly this time.
            Cell::new(at.map_or_else(String::new, |at| format!("{at:.3}"))),
            Cell::new(&base.member),
            number_cell(bytes(base.bytes)),
            number_cell(bytes(base.stored)),
            Cell::new(if base.verified { "yes" } else { unverified }),
            Cell::new(&base.founding),
        ]);
    }
    let unusable = bases.iter().filter(|base| !base.unusable.is_empty());
    unusable.fold(format!("{table}\n"), |text, base| format!("{text}{} cannot be restored: {}\n", base.id, base.unusable))
}

/// The results of the replicas' consistency checks.
pub(crate) fn consistency_checks<'a>(members: impl Iterator<Item = &'a MemberView>) -> String {
    let mut table = new_table(&["MEMBER", "LAST MATCH", "CURRENT PASS", "REMARKS"]);
    for member in members {
        let Some(verify) = &member.verify else {
            table.add_row([member.name.as_str(), "", "", "unknown: its agent is unreachable or of an older release"]);
            continue;
        };
        let at = verify.proven_at_ms.and_then(|ms| jiff::Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok());
        let at = at.map_or_else(|| "never".to_owned(), |at| at.round(jiff::Unit::Second).unwrap_or(at).to_string());
        let pass = verify.progress.map(|progress| format!("{:.0} %", progress * 100.0));
        let pass = [pass, verify.table.clone()].into_iter().flatten().collect::<Vec<_>>().join(", ");
        let differs = verify.differences.iter().map(|found| format!("DIFFERS: {}: {}", found.table, found.then));
        let skipped = verify.unproven.iter().map(|one| format!("not compared: {}: {}", one.table, one.why));
        let waiting = (!verify.waits.is_empty()).then(|| verify.waits.clone());
        let remarks = differs.chain(waiting).chain(skipped).collect::<Vec<_>>().join("\n");
        let color = if verify.differences.is_empty() { Color::Reset } else { Color::Red };
        table.add_row([Cell::new(&member.name), Cell::new(at), Cell::new(pass), Cell::new(remarks).fg(color)]);
    }
    format!("{table}\n")
}

/// A GTID set grows by one UUID with each primary, and would push the last column off the screen.
fn short_position(position: &str) -> String {
    let shorten = |gtids: &str| match gtids.trim().split_once(':') {
        Some((uuid, numbers)) if position.contains(',') => format!("{}…:{numbers}", uuid.split('-').next().unwrap_or(uuid)),
        _ => gtids.to_owned(),
    };
    position.split(',').map(shorten).collect::<Vec<_>>().join(",")
}

fn member_row(member: &MemberView, view: &ClusterView) -> Vec<Cell> {
    let (role, color) = match (member.role, member.server) {
        (Role::Witness, _) => ("witness".to_owned(), Color::Reset),
        (role, ServerStatus::Running) if role == Role::Primary && view.primary == Some(member.id) => {
            (role.as_str().to_owned(), Color::Green)
        }
        (role, ServerStatus::Running) => (role.as_str().to_owned(), Color::Reset),
        // It may run behind a broken link.
        (role, ServerStatus::Stopped) if member.id.is_source() => (format!("{} (unreachable)", role.as_str()), Color::Red),
        (role, server) => (format!("{} ({})", role.as_str(), variant_name(&server)), Color::Red),
    };
    let lag = match (member.lag, member.lag_ms) {
        (Some(lag), Some(ms)) => format!("{}, {}", format_log_amount(lag, view), milliseconds(ms as f64)),
        (Some(lag), None) => format_log_amount(lag, view),
        (None, Some(ms)) => milliseconds(ms as f64),
        (None, None) => String::new(),
    };
    let has_no_status = view.leader.is_none() && member.server == ServerStatus::Unknown && member.why_not.is_empty();
    let why_not = match Health::of(member, view).has_all_data {
        _ if has_no_status => "no status without a Raft leader".to_owned(),
        Answer::No(reason) if member.why_not.is_empty() && member.standing.is_empty() && member.role != Role::Witness => {
            reason.tag("not a current copy")
        }
        _ => member.why_not.clone(),
    };
    let parts = [member.standing.as_str(), &why_not];
    let mut reason = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(": ");
    if let Some(progress) = member.reclone_progress {
        reason = format!("copying, {:.0} %  {reason}", progress * 100.0).trim_end().to_owned();
    }
    vec![
        Cell::new(&member.name),
        Cell::new(role).fg(color),
        number_cell(member.epoch.0.to_string()),
        Cell::new(short_position(member.position.as_deref().unwrap_or_default())),
        number_cell(lag),
        number_cell(member.lease_ms.map(|ms| milliseconds(ms as f64)).unwrap_or_default()),
        Cell::new(sync_state(member, view)),
        Cell::new(&reason).fg(if reason.is_empty() { Color::Reset } else { Color::Yellow }),
    ]
}

fn sync_state(member: &MemberView, view: &ClusterView) -> &'static str {
    match Health::of(member, view).has_all_data.known() {
        // A degraded cluster keeps its sync set, but no commit waits for it.
        _ if !member.in_sync_set || view.sync.mode == SyncMode::Degraded => "",
        Some(true) => "yes",
        Some(false) => "no",
        None => "unknown",
    }
}

/// Formats an amount of WAL in bytes, or of binlog in transactions.
pub(crate) fn format_log_amount(amount: u64, view: &ClusterView) -> String {
    if view.engine != Some(EngineKind::Postgres) {
        return format!("{amount} txn");
    }
    bytes(amount)
}

/// Formats a size as `3.2 MiB`.
pub(crate) fn bytes(amount: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = amount as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{amount} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

fn number_cell(text: String) -> Cell {
    Cell::new(text).set_alignment(CellAlignment::Right)
}

/// A table of untrusted text. Control characters become spaces, so that it cannot inject escape sequences.
pub(crate) fn plain<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    let mut table = new_table(&header);
    table.add_rows(rows.iter().map(|row| row.iter().map(|cell| crate::terminal::clean_line(cell))));
    table.trim_fmt()
}

fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled).set_header(header);
    if std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty()) {
        table.force_no_tty();
    }
    table
}

#[cfg(test)]
mod tests {
    use regent_core::Reason;

    use super::*;

    #[test]
    fn degraded_cluster_shows_no_synchronous_replica() {
        let mut view = ClusterView { members: vec![synchronous_replica()], ..ClusterView::default() };
        view.sync.mode = SyncMode::Sync;
        assert!(cluster(&view).contains(" yes "));
        view.sync.mode = SyncMode::Degraded;
        assert!(!cluster(&view).contains(" yes "));
    }

    #[test]
    fn synchronous_replica_that_does_not_apply_is_not_shown_as_in_sync() {
        let why_not = Reason::ApplierStopped.tag("error 1005");
        let mut view = ClusterView { members: vec![MemberView { why_not, ..synchronous_replica() }], ..ClusterView::default() };
        view.sync.mode = SyncMode::Sync;
        assert!(cluster(&view).contains(" no  "), "{}", cluster(&view));
    }

    #[test]
    fn source_that_does_not_answer_is_not_shown_as_stopped() {
        let source =
            MemberView { id: MemberId::SOURCE, role: Role::Primary, server: ServerStatus::Stopped, ..MemberView::default() };
        assert!(cluster(&ClusterView { members: vec![source], ..ClusterView::default() }).contains("primary (unreachable)"));
    }

    #[test]
    fn loss_that_was_not_counted_is_not_shown_as_none() {
        let entry = |why: String| -> HistoryEntry {
            let fields = serde_json::json!({
                "epoch": 2, "member": 1, "reason": "forced", "at_ms": 0, "outcome": "served", "phases_ms": {}, "lost": 0, "why": why
            });
            serde_json::from_value(fields).unwrap()
        };
        let [unknown, skipped] = [Reason::LossUnknown, Reason::TransactionSkipped].map(|reason| entry(reason.tag("x")));
        let handover = HistoryEntry { member: MemberId::SOURCE, former: Some(MemberId(1)), ..entry(String::new()) };
        let shown = [unknown, skipped, handover, entry(String::new())].map(|entry| loss(&entry, &ClusterView::default()));
        assert_eq!(shown, ["unknown", "unknown", "see the other site", "0"]);
    }

    fn synchronous_replica() -> MemberView {
        MemberView { role: Role::Replica, server: ServerStatus::Running, in_sync_set: true, ..MemberView::default() }
    }
}
