//! Runs the checks on states that are hard to produce with real servers. `chaos/data/test_doctor.py` injects real faults.

use regent_core::backup::{BackupStatus, BaseStatus};
use regent_core::message::Role;
use regent_core::settings::Durability;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{CertificateView, SyncView, VolumeView};
use regent_core::{EngineKind, MemberId, Settings};

use super::*;
use crate::doctor::facts::{Agent, Build, ClockOffset, OwnStatus, RouterPorts};

const NOW_MS: u64 = 1_000_000_000;

fn member(id: u64) -> MemberView {
    MemberView {
        id: MemberId(id),
        name: format!("m{id}"),
        role: if id == 1 { Role::Primary } else { Role::Replica },
        server: ServerStatus::Running,
        writable: id == 1,
        says_writable: id == 1,
        in_sync_set: id != 1,
        estimated_failover_ms: Some(100),
        age_ms: Some(10),
        version: "17.2".to_owned(),
        volume: Some(VolumeView { size_bytes: 100, free_bytes: 20 }),
        certificate: Some(Box::new(CertificateView { ends: NOW_MS, ..CertificateView::default() })),
        ..MemberView::default()
    }
}

/// Three healthy members, after `change`.
fn facts_with_view(change: impl FnOnce(&mut ClusterView)) -> Facts {
    let mut view = ClusterView {
        cluster_id: "c0ffee".to_owned(),
        engine: Some(EngineKind::Postgres),
        primary: Some(MemberId(1)),
        phase: Some(Phase::Serving),
        leader: Some(MemberId(2)),
        sync: SyncView { mode: SyncMode::Sync, required_acks: 1, members: vec![MemberId(2), MemberId(3)], ..SyncView::default() },
        members: (1..=3).map(member).collect(),
        ..ClusterView::default()
    };
    change(&mut view);
    let bases = vec![BaseStatus { verified: true, ..BaseStatus::default() }];
    let backups = BackupStatus { at_ms: NOW_MS, archives: true, restorable_ms: Some(NOW_MS), bases, ..BackupStatus::default() };
    let agent = |member: &MemberView| Agent {
        address: member.name.clone(),
        cluster: Ok(view.clone()),
        own_status: Ok(OwnStatus { member: member.clone(), build: Build { version: "1.0.0".to_owned() } }),
        clock: Ok(ClockOffset::default()),
        settings: Ok(Settings::default().with_stall_tolerance(5000)),
        address_rules: Ok(serde_json::from_str(r#"{"rules": [], "forwarders": []}"#).unwrap()),
        backups: Ok(crate::backup::Status::new(backups.clone(), String::new())),
        router: Ok(RouterPorts::default()),
        fencing: Ok(Default::default()),
    };
    Facts {
        now_ms: NOW_MS.cast_signed(),
        agents: view.members.iter().map(agent).collect(),
        cluster: Some(view),
        ports: None,
        parameters: Ok(Default::default()),
    }
}

fn facts_with_agents(change: impl FnOnce(&mut Vec<Agent>)) -> Facts {
    let mut facts = facts_with_view(|_| ());
    change(&mut facts.agents);
    facts
}

#[track_caller]
fn assert_problems(facts: &Facts, expected: &str) {
    let problems = run(facts).findings.into_iter().filter(|finding| finding.verdict.status > Status::Ok);
    let name =
        |one: Finding| format!("{:?} {} {}", one.verdict.status, one.check, one.member.unwrap_or_default()).trim().to_owned();
    assert_eq!(problems.map(name).collect::<Vec<_>>().join(", "), expected);
}

#[test]
fn doctor_reports_conditions_that_prevent_or_endanger_failover() {
    assert_problems(&facts_with_view(|_| ()), "");
    assert_problems(&facts_with_view(|view| view.paused = true), "Warning failover");
    assert_problems(&facts_with_view(|view| view.sync.mode = SyncMode::Degraded), "Failed failover");
    assert_problems(
        &facts_with_view(|view| view.members.iter_mut().for_each(|one| one.estimated_failover_ms = None)),
        "Failed failover",
    );
    assert_problems(
        &facts_with_view(|view| view.members[2].server = ServerStatus::Stopped),
        "Failed failover, Failed members m3",
    );
    assert_problems(
        &facts_with_view(|view| view.members[2].standing = "learner".to_owned()),
        "Warning quorum, Warning failover, Warning members m3",
    );
    assert_problems(&facts_with_view(|view| view.members.truncate(1)), "Warning quorum, Warning failover");
    assert_problems(&facts_with_view(|view| view.members[2].says_writable = true), "Failed primary");
}

#[test]
fn draining_former_primary_is_only_a_warning() {
    let drain = |view: &mut ClusterView| (view.members[2].draining, view.members[2].why_not) = (true, "draining".to_owned());
    assert_problems(&facts_with_view(drain), "Warning members m3");
}

#[test]
fn quorum_warning_names_the_only_voter_of_two_members() {
    let facts = facts_with_view(|view| {
        view.members.truncate(2);
        view.members[1].standing = "learner".to_owned();
    });
    let quorum = run(&facts).findings.into_iter().find(|finding| finding.check == "quorum").unwrap();
    assert_eq!(quorum.verdict.message, "only m1 votes: there is no automatic failover if it is lost");
}

#[test]
fn stopped_cluster_fails_only_the_primary_check() {
    let stop = |view: &mut ClusterView| {
        view.stopped = true;
        view.members.iter_mut().for_each(|one| one.server = ServerStatus::Stopped);
    };
    assert_problems(&facts_with_view(stop), "Failed primary");
}

#[test]
fn two_servers_and_a_witness_survive_a_loss_unless_durability_is_strict() {
    let mut facts = facts_with_view(|view| {
        view.members[2] = MemberView { server: ServerStatus::Witness, volume: None, version: String::new(), ..member(3) };
        view.sync.members.pop();
    });
    facts.agents[2].backups = Err(Missing::NotReported);
    assert_problems(&facts, "");
    facts.agents[1].settings = Ok(Settings { durability: Durability::Strict, ..Settings::default().with_stall_tolerance(5000) });
    assert_problems(&facts, "Warning failover");
}

#[test]
fn stale_report_of_unreachable_or_replaced_member_passes_no_check() {
    let unknown = "Unknown quorum, Unknown failover, Unknown members m3, Unknown addresses, Unknown clocks m3, Unknown disks m3, \
                   Unknown versions m3, Unknown certificates m3, Unknown backups m3";
    assert_problems(&facts_with_agents(|agents| agents.truncate(2)), unknown);
    let foreign = facts_with_agents(|agents| agents[2].cluster.as_mut().unwrap().cluster_id = "other".to_owned());
    assert_problems(&foreign, &format!("Failed members, {unknown}"));
}

#[test]
fn checks_report_unknown_if_an_older_agent_omits_their_data() {
    let mut facts = facts_with_view(|view| (view.members[2].volume, view.members[2].certificate) = (None, None));
    facts.agents[2].router = Err(Missing::NotReported);
    assert_problems(&facts, "Unknown disks m3, Warning versions m3, Unknown certificates m3");
    assert_eq!(run(&facts).status.exit_code(), 5);
}

#[test]
fn versions_must_be_supported_and_equal() {
    assert_problems(
        &facts_with_view(|view| view.members[2].version = "14.1".to_owned()),
        "Warning versions m3, Warning versions",
    );
    assert_problems(
        &facts_with_agents(|agents| agents[2].own_status.as_mut().unwrap().build.version = "1.1.0".to_owned()),
        "Warning versions",
    );
}

#[test]
fn a_wrong_local_clock_or_a_slow_reply_is_not_blamed_on_a_member() {
    let mut facts =
        facts_with_agents(|all| all.iter_mut().for_each(|one| one.clock = Ok(ClockOffset { ahead_ms: -900_000, error_ms: 500 })));
    facts.now_ms += 900_000;
    assert_problems(&facts, "Warning clocks");
    assert_problems(
        &facts_with_agents(|agents| agents[2].clock = Ok(ClockOffset { ahead_ms: 6000, error_ms: 7000 })),
        "Unknown clocks m3",
    );
}

#[test]
fn backup_check_reports_stale_status_missing_backups_gaps_and_members_without_status() {
    let backups =
        |change: fn(&mut BackupStatus)| facts_with_agents(|agents| change(&mut agents[0].backups.as_mut().unwrap().inner));
    assert_problems(&backups(|status| status.at_ms = 0), "Failed backups");
    assert_problems(&backups(|status| status.at_ms -= 90_000), "Unknown backups");
    assert_problems(&backups(|status| status.bases.clear()), "Failed backups");
    assert_problems(&backups(|status| status.archives = false), "Unknown backups");
    assert_problems(&backups(|status| status.restorable_ms = Some(0)), "Warning backups");
    assert_problems(&backups(|status| status.gaps = 1), "Warning backups");
    assert_problems(&backups(|status| status.planned = 1), "Warning backups");
    assert_problems(&facts_with_agents(|agents| agents[0].backups = Err(Missing::NotReported)), "Failed backups");
    assert_problems(&facts_with_agents(|agents| agents[1].backups = Err(Missing::NotReported)), "Warning backups m2");
    assert_problems(
        &facts_with_agents(|all| all.iter_mut().for_each(|one| one.backups = Err(Missing::NotReported))),
        "Warning backups",
    );
}
