//! Tests the SLA report, alerts, event detection and the journal's storage.

#![allow(clippy::disallowed_methods)]

use std::io::Write as _;
use std::time::Duration;

use regent_core::backup::{BackupStatus, BaseStatus, RestoreStatus};
use regent_core::state::{HistoryEntry, Outcome, PromotionReason, SyncMode};
use regent_core::view::{CertificateView, ClusterView, MemberView, SyncView, VolumeView};
use regent_core::{Epoch, MemberId};
use regent_journal::alerts::{Alerts, Condition, Finding};
use regent_journal::disposal::Disposal;
use regent_journal::report::{Cause, Report, Targets};
use regent_journal::store::Store;
use regent_journal::throttle::Throttle;
use regent_journal::uptime::{Observation, Span, Uptime};
use regent_journal::watch::{Status, Watch};
use regent_journal::{Entry, Event, Promotion, Request, Restore, export, merge};

fn entries(events: Vec<(u64, Event)>) -> Vec<Entry> {
    let entry = |(seq, (at_ms, event))| Entry { member: "m1".to_owned(), seq, at_ms, summary: String::new(), event };
    merge((0..).zip(events).map(entry).collect())
}

fn writable(from_s: u64, to_s: u64, epoch: u64, direct: bool) -> (u64, Event) {
    (
        to_s * 1000,
        Event::Writable(Span { from_ms: from_s * 1000, to_ms: to_s * 1000, epoch: Epoch(epoch), direct, after_stall: false }),
    )
}

fn report(events: Vec<(u64, Event)>) -> Report {
    Report::new(&entries(events), 0..100_000, 200_000, Targets::default())
}

#[test]
fn time_not_recorded_as_writable_counts_as_downtime() {
    assert_eq!(report(Vec::new()).availability_percent, Some(0.0));
    let report = report(vec![writable(10, 50, 1, true), writable(60, 150, 2, true)]);
    assert_eq!(report.availability_percent, Some(80.0));
    assert_eq!(report.outages.iter().map(|outage| outage.cause).collect::<Vec<_>>(), [Cause::NoEvidence; 2]);
}

#[test]
fn uptime_seen_by_replicas_counts_but_does_not_hide_stalls_seen_by_the_primary() {
    assert_eq!(report(vec![writable(0, 100, 1, false)]).downtime_ms, 0);
    assert_eq!(report(vec![writable(0, 100, 1, false), writable(0, 40, 1, true), writable(42, 90, 1, true)]).downtime_ms, 2000);
}

#[test]
fn report_shows_missed_sla_targets_for_backups_and_restores() {
    let due = |at_ms, until_ms| (at_ms, Event::BackupDue { until_ms });
    let slow = Restore { drill: true, target: String::new(), duration_ms: 600_001, error: String::new() };
    let taken = (15, Event::Backup { id: "b".to_owned() });
    let report = report(vec![due(10, 20), due(10, 20), taken, due(20, 30), due(30, 900_000), (40, Event::Restore(slow))]);
    assert_eq!(
        (report.backup_percent, report.backup_target_met, report.restore_target_met),
        (Some(50.0), Some(false), Some(false))
    );
}

#[test]
fn uptime_span_ends_at_a_new_epoch_a_commit_stall_or_a_timeout() {
    let mut uptime = Uptime::default();
    // The third observation is in epoch 2, but its writable time still belongs to the former primary.
    let observations =
        [(0, 0, 1, 0), (5, 5, 1, 0), (6, 5, 2, 0), (8, 8, 2, 0), (9, 9, 2, 0), (12, 12, 2, 3), (14, 14, 2, 3), (30, 14, 2, 3)];
    let ended = observations.into_iter().filter_map(|(now_ms, writable_ms, epoch, stalled)| {
        let (epoch, stalled) = (Epoch(epoch), Duration::from_millis(stalled));
        uptime.observe(Observation { now_ms, writable_ms, epoch, direct: true, stalled, tolerance_ms: 10 })
    });
    assert_eq!(ended.map(|span| (span.from_ms, span.to_ms)).collect::<Vec<_>>(), [(0, 5), (8, 9), (12, 14)]);
}

#[test]
fn a_flapping_alert_notifies_four_times_and_ends_resolved() {
    let mut alerts = Alerts::default();
    let all = (0..500).filter_map(|second| {
        let finding = if second < 100 && second % 2 == 0 { Finding::Present(String::new()) } else { Finding::Absent };
        alerts.step(second * 1000, Condition::NoQuorum, finding)
    });
    assert_eq!(all.filter(|alert| !alert.folded).map(|alert| alert.firing).collect::<Vec<_>>(), [true, false, true, false]);
}

#[test]
fn a_gap_notifies_once_while_backups_fail_or_flap() {
    let (other, gap) = (Some("timeout [BackupFailed]"), Some("timeout [BackupFailed]; a gap [ArchiveGap]"));
    let notified = |minutes: &[Option<&str>]| {
        let mut alerts = Alerts::default();
        let all = (0..60 * minutes.len()).filter_map(|second| {
            let finding = minutes[second / 60].map_or(Finding::Absent, |detail| Finding::Present(detail.to_owned()));
            alerts.step(second as u64 * 1000, Condition::BackupFailing, finding)
        });
        all.filter(|alert| alert.firing && !alert.folded).map(|alert| alert.detail.contains("gap")).collect::<Vec<_>>()
    };
    assert_eq!(notified(&[other, gap, other, gap]), [false, true]);
    assert_eq!(notified(&[other, None, other, None, gap, None, gap]), [false, false, true]);
    assert_eq!(notified(&[gap, None, None, None, None, None, None, other, gap]), [true, false, true]);
}

fn cluster() -> ClusterView {
    let (me, sync) = (Some(MemberId(0)), SyncView { members: vec![MemberId(2)], ..SyncView::default() });
    ClusterView { cluster_id: "c".to_owned(), leader: me, primary: me, sync, ..ClusterView::default() }
}

fn status<'a>(member: &'a MemberView, cluster: &'a ClusterView) -> Status<'a> {
    Status {
        now_ms: 0,
        member,
        cluster,
        history: &[],
        cut_off: false,
        writable: true,
        backups: None,
        archive_interval_ms: 5000,
        restore: None,
        next_backup_ms: &|_| None,
    }
}

#[test]
fn alerts_fire_on_problems_and_resolve_on_recovery() {
    let member = |free_bytes, ends| MemberView {
        volume: Some(VolumeView { size_bytes: 1000, free_bytes }),
        certificate: Some(Box::new(CertificateView { ends, ..CertificateView::default() })),
        ..MemberView::default()
    };
    let (mut watch, mut degraded) = (Watch::default(), cluster());
    degraded.sync.mode = SyncMode::Degraded;
    let mut step = |status: Status<'_>| -> Vec<_> {
        let events = watch.step(status).into_iter();
        events
            .filter_map(|(_, event)| if let Event::Alert(alert) = event { Some((alert.condition, alert.firing)) } else { None })
            .collect()
    };
    assert_eq!(step(status(&MemberView::default(), &degraded)), [], "the replicas are still being cloned");
    assert_eq!(step(status(&MemberView::default(), &cluster())), []);
    let (unhealthy, failing) = (member(99, 100), BackupStatus { trouble: "no bucket".to_owned(), ..BackupStatus::default() });
    let bad = Status { backups: Some(&failing), ..status(&unhealthy, &degraded) };
    let immediate = [Condition::ReplicationDegraded, Condition::VolumeFull, Condition::CertificateExpiring];
    assert_eq!(step(bad), immediate.map(|condition| (condition, true)));
    assert_eq!(step(Status { now_ms: 10_000, ..bad }), [(Condition::BackupFailing, true)]);
    assert_eq!(step(status(&member(100, u64::MAX), &cluster())).iter().filter(|(_, firing)| !firing).count(), 4);
}

#[test]
fn member_sends_a_notification_only_for_its_own_new_promotion() {
    let promotion = |epoch, member| {
        let (former, phases_ms, lost, why, in_vain) = Default::default();
        let (reason, outcome) = (PromotionReason::Crash, Outcome::Served);
        HistoryEntry {
            epoch: Epoch(epoch),
            member: MemberId(member),
            former,
            reason,
            at_ms: epoch,
            outcome,
            phases_ms,
            lost,
            why,
            in_vain,
        }
    };
    let (mut watch, member, cluster) = (Watch::default(), MemberView::default(), cluster());
    let history = [&promotion(1, 0), &promotion(2, 7), &promotion(3, 0)];
    // The third step replays the Raft log after a restart.
    let events = [1, 3, 1, 3]
        .into_iter()
        .flat_map(|length| watch.step(Status { now_ms: 1, history: &history[..length], ..status(&member, &cluster) }));
    assert_eq!(events.map(|(_, event)| event.notifies()).collect::<Vec<_>>(), [false, false, true]);
}

#[test]
fn former_source_is_not_named_like_a_member() {
    let fields = serde_json::json!({
        "epoch": 2, "member": 7, "former": 0, "reason": "switchover", "at_ms": 0, "outcome": "served", "phases_ms": {}, "lost": 0
    });
    let (cutover, member, cluster): (HistoryEntry, _, _) =
        (serde_json::from_value(fields).unwrap(), MemberView::default(), cluster());
    let cluster = ClusterView { members: Vec::new(), ..cluster };
    let events = Watch::default().step(Status { history: &[&cutover], ..status(&member, &cluster) });
    assert!(events[0].1.summary().contains("replaced the source server"), "{events:?}");
}

#[test]
fn backups_that_were_due_during_an_outage_are_recorded() {
    let (mut watch, member, cluster) = (Watch::default(), MemberView::default(), cluster());
    let hourly = Status { next_backup_ms: &|after| Some(after / 60 * 60 + 60), ..status(&member, &cluster) };
    let due = [1, 190, 191].into_iter().flat_map(|now_ms| watch.step(Status { now_ms, ..hourly }));
    assert_eq!(due.map(|(at_ms, _)| at_ms).collect::<Vec<_>>(), [60, 120, 180]);
}

#[test]
fn backup_of_lagging_replica_is_dated_by_its_id_not_its_last_transaction() {
    let bases = vec![BaseStatus { id: "19700101T000105Z-00c0ffee".to_owned(), at_ms: 58_000, ..BaseStatus::default() }];
    let (member, cluster, backups) = (MemberView::default(), cluster(), BackupStatus { bases, ..BackupStatus::default() });
    assert_eq!(Watch::default().step(Status { backups: Some(&backups), ..status(&member, &cluster) })[0].0, 65_000);
}

#[test]
fn a_restore_that_fails_at_once_is_recorded_once() {
    let (mut watch, member, cluster) = (Watch::default(), MemberView::default(), cluster());
    let failed = RestoreStatus { over: true, ended_ms: 5, ..RestoreStatus::default() };
    let counts =
        [None, Some(&failed), Some(&failed)].map(|restore| watch.step(Status { restore, ..status(&member, &cluster) }).len());
    assert_eq!(counts, [0, 1, 0]);
}

#[test]
fn long_outage_with_a_short_restore_does_not_count_as_planned_downtime() {
    let restore = Restore { drill: false, target: String::new(), duration_ms: 2000, error: String::new() };
    assert_eq!(report(vec![writable(0, 10, 1, true), (11_000, Event::Restore(restore))]).planned_downtime_ms, 0);
}

#[test]
fn cancelled_restore_does_not_count_against_the_sla() {
    let restore = Restore { drill: false, target: String::new(), duration_ms: 2000, error: Restore::CANCELLED.to_owned() };
    assert_eq!(report(vec![(11_000, Event::Restore(restore))]).restore_target_met, None);
}

#[test]
fn promotion_after_a_restore_is_titled_restore_and_counts_as_planned_downtime() {
    let promotion = Event::Promotion(Promotion {
        epoch: Epoch(2),
        primary: "m1".to_owned(),
        former: None,
        reason: PromotionReason::Restart,
        outcome: Outcome::Served,
        why: "restored: latest".to_owned(),
        phases_ms: [].into(),
        lost: 0,
        notify: false,
    });
    assert!(promotion.summary().starts_with("Restore: m1 is primary"));
    assert_eq!(report(vec![writable(0, 10, 1, true), (11_000, promotion), writable(12, 100, 2, true)]).planned_downtime_ms, 2000);
}

#[test]
fn outage_during_a_commit_stall_is_classified_as_not_writable() {
    let causes = [true, false].map(|after_stall| {
        let after = Span { from_ms: 11_000, to_ms: 100_000, epoch: Epoch(1), direct: true, after_stall };
        report(vec![writable(0, 10, 1, true), (after.to_ms, Event::Writable(after))]).outages[0].cause
    });
    assert_eq!(causes, [Cause::NotWritable, Cause::NoEvidence]);
}

#[test]
fn span_that_was_inherited_twice_keeps_the_cause_of_a_stall() {
    let after = Span { from_ms: 11_000, to_ms: 100_000, epoch: Epoch(1), direct: true, after_stall: true };
    let entries = vec![writable(0, 10, 1, true), writable(0, 10, 1, true), (after.to_ms, Event::Writable(after))];
    assert_eq!(report(entries).outages[0].cause, Cause::NotWritable);
}

#[test]
fn deletion_of_expired_backups_is_reported_once_with_its_outcome() {
    let disposal = |at_ms, finished| (at_ms, Event::Disposal(Disposal { finished, ..Disposal::default() }));
    let rows = export::report_rows(&report(vec![disposal(1, false), disposal(2, true), disposal(2, false)]));
    let results: Vec<&str> = rows.iter().filter(|row| row[0] == "disposal").map(|row| row[4].as_str()).collect();
    assert_eq!(results, ["unfinished", "deleted"]);
}

#[test]
fn epoch_change_alone_does_not_count_as_a_write_outage() {
    let mut uptime = Uptime::default();
    let overdue = [(0, 1), (9, 2), (11, 2)].map(|(now_ms, epoch)| {
        let (epoch, stalled) = (Epoch(epoch), Duration::ZERO);
        uptime.observe(Observation { now_ms, writable_ms: 0, epoch, direct: false, stalled, tolerance_ms: 10 });
        uptime.is_overdue()
    });
    assert_eq!(overdue, [false, false, true]);
}

#[test]
fn merge_replaces_a_pending_request_with_its_result() {
    let request = |id: &str, status| (5, Event::Request(Request { id: id.to_owned(), status, ..Request::default() }));
    let merged = entries(vec![request("a", None), request("b", None), request("a", Some(200))]);
    assert_eq!(
        merged.into_iter().map(|entry| entry.event).collect::<Vec<_>>(),
        [request("b", None).1, request("a", Some(200)).1]
    );
}

#[test]
fn throttle_admits_a_burst_and_then_one_event_per_minute() {
    let mut throttle = Throttle::default();
    assert_eq!((0..=120_000).filter(|now_ms| throttle.admits(*now_ms)).count(), 32);
}

#[test]
fn csv_export_escapes_spreadsheet_formulas() {
    assert_eq!(export::csv(["A", "B"], &[["=1+1", "a,\"b\""].map(str::to_owned)]), "\"a\",\"b\"\n\"'=1+1\",\"a,\"\"b\"\"\"\n");
}

#[test]
fn complete_entries_survive_a_torn_line_and_a_backward_clock_step() {
    let dir = tempfile::tempdir().unwrap();
    for now_ms in [9, 3] {
        let mut store = Store::open(dir.path(), "m1");
        store.append(now_ms, now_ms, Event::Dropped { count: 1 });
        store.flush().unwrap();
        std::fs::File::options().append(true).open(dir.path().join("9000.jsonl")).unwrap().write_all(b"{\"mem").unwrap();
    }
    let read = Store::open(dir.path(), "m1").read(0).unwrap().entries;
    assert_eq!(read.iter().map(|entry| entry.seq).collect::<Vec<_>>(), [9000, 9001]);
}

#[test]
fn entries_wait_in_a_bounded_backlog_while_the_disk_fails() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(&dir.path().join("volume/journal"), "m1");
    (0..1005).for_each(|count| store.append(0, 0, Event::Dropped { count }));
    assert!(store.flush().is_err());
    assert_eq!((store.read(0).unwrap().entries.len(), store.take_dropped()), (1000, 5));
    std::fs::create_dir(dir.path().join("volume")).unwrap();
    store.flush().unwrap();
    store.append(0, 0, Event::Other);
    let next = store.read(0).unwrap().next.unwrap();
    assert_eq!(store.read(next).unwrap().entries.len(), 1);
}

#[test]
fn oldest_segment_is_deleted_at_the_segment_limit() {
    let dir = tempfile::tempdir().unwrap();
    for first in 1..=128 {
        std::fs::File::create(dir.path().join(format!("{first}.jsonl"))).unwrap().set_len(256 << 10).unwrap();
    }
    let mut store = Store::open(dir.path(), "m1");
    store.append(1, 1, Event::Other);
    store.flush().unwrap();
    assert_eq!((dir.path().read_dir().unwrap().count(), dir.path().join("1.jsonl").exists()), (128, false));
}

#[test]
fn summary_of_a_stop_or_start_dry_run_says_that_nothing_changed() {
    for action in ["POST /stop", "POST /start"] {
        let parameters = r#"{"dry_run":true}"#.to_owned();
        let request = Request { action: action.to_owned(), parameters, status: Some(200), ..Request::default() };
        assert!(Event::Request(request).summary().ends_with("dry run, nothing changed"));
    }
}
