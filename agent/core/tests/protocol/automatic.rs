//! The preconditions and limits of automatic actions.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use regent_core::coordinator::{Candidate, Coordinator, Input, Output, Verdict, choose};
use regent_core::message::{Answer, Order, Receiver};
use regent_core::state::Command;
use regent_core::{Epoch, MemberId, Position, Reason, errant, mounts};

use super::support::{A, B, C, ORIGIN_UUID, clock_at, position, read_index_ids, renew, serving_cluster};

fn send_report(coordinator: &mut Coordinator, ms: u64, member: MemberId, problem: &str) -> Vec<Output> {
    let mut renew = renew(member, false);
    renew.report.receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
    problem.clone_into(&mut renew.report.trouble);
    let mut outputs = coordinator.step(clock_at(ms), Input::Renew { token: ms, renew });
    for id in read_index_ids(&outputs) {
        outputs.extend(coordinator.step(clock_at(ms), Input::ReadDone { id, ok: true }));
    }
    outputs
}

#[test]
fn switchover_needs_enough_synchronous_replicas_and_a_reachable_target() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    send_report(&mut coordinator, 1, C, "");
    assert!(coordinator.switchover_obstacle(clock_at(1), Some(C)).unwrap().contains("needs the position of m2"));
    send_report(&mut coordinator, 2, B, &Reason::AddressUnreachable.tag("refused"));
    assert!(Reason::AddressUnreachable.is_in(&coordinator.switchover_obstacle(clock_at(2), Some(B)).unwrap()));
    assert_eq!(coordinator.switchover_obstacle(clock_at(2), Some(C)), None);
}

#[test]
fn only_a_position_beyond_all_others_counts_as_a_write() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let ages = [(A, 9), (B, 7), (B, 9), (C, 10), (B, 10)].into_iter().zip(0..).map(|((member, count), second)| {
        let (mut renew, now) = (renew(member, false), clock_at(second * 1000));
        renew.report.position = Some(position(count));
        coordinator.step(now, Input::Renew { token: second, renew });
        coordinator.last_write_age(now).map(|age| age.as_secs())
    });
    assert_eq!(ages.collect::<Vec<_>>(), [None, None, None, Some(0), Some(1)]);
}

#[test]
fn restore_backs_off_and_is_cancelled_if_the_primary_keeps_refusing_demotion() {
    let mut state = serving_cluster();
    state.apply(Command::Restore { member: A, epoch: Epoch(1), back: false, why: String::new() });
    let mut coordinator = Coordinator::new(C, 5, Arc::new(state), clock_at(0));
    let (mut demotions, mut cancelled) = (Vec::new(), false);
    for ms in (0..300_000).step_by(100) {
        for output in send_report(&mut coordinator, ms, A, "") {
            match output {
                Output::Send { order: Order::Demote { ballot, .. }, .. } => {
                    demotions.push(ms / 1000);
                    let answer = Some(Answer::Refused { reason: "a long write".to_owned() });
                    coordinator.step(clock_at(ms), Input::Answered { from: A, ballot, answer });
                }
                Output::Propose { proposal, .. } => cancelled |= matches!(*proposal, Command::EndRestore { .. }),
                _ => {}
            }
        }
    }
    assert_eq!((demotions, cancelled), (vec![0, 5, 15, 35, 75], true));
}

#[test]
fn switchover_target_may_lack_errant_transactions_but_not_primary_writes() {
    let chosen = |other: Position| {
        let candidate =
            |position| Candidate { position, unfit: None, lag_s: 0, outruns: false, copies: 0, forgot: false, wrong: false };
        choose(&serving_cluster(), &BTreeMap::from([(B, candidate(other)), (C, candidate(position(9)))]), Some(C), None)
    };
    let flushed = Position::Mysql(format!("{ORIGIN_UUID}:1-9,0000000f-0000-4000-8000-000000000000:1").parse().unwrap());
    assert!(matches!(chosen(flushed), Verdict::Appoint { member: C, .. }));
    assert!(matches!(chosen(position(10)), Verdict::Appoint { member: B, .. }));
}

#[test]
fn errant_statement_is_harmless_only_if_it_changes_no_data() {
    for statement in ["flush privileges", "use `a``; b`; ANALYZE\nTABLE`t`", "/* tool */ -- why\n OPTIMIZE TABLE t", "COMMIT"] {
        assert!(errant::is_harmless(statement), "{statement}");
    }
    for statement in [
        "",
        "ANALYZE UPDATE t SET n = 1",
        "REPAIR TABLE t",
        "XA COMMIT 'a'",
        "BEGIN NOT ATOMIC DELETE FROM t; END",
        "use `a``; FLUSH TABLES `; DROP TABLE t",
        "/*!50000 DROP TABLE */ flush , t",
        "/* FLUSH TABLES */ DROP TABLE t",
    ] {
        assert!(!errant::is_harmless(statement), "{statement}");
    }
}

#[test]
fn mount_point_ignores_the_bind_mounts_of_a_sandbox() {
    let mountinfo = r"1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 8:1 /var/lib /var/lib rw - ext4 /dev/sda1 rw
3 1 8:16 / /srv/my\040db rw - xfs /dev/sdb rw
4 3 8:16 /a /srv/my\040db/a ro - xfs /dev/sdb rw
5 1 8:1 /subvolume /db rw - btrfs /dev/sda1 rw";
    for (path, volume) in [("/var/lib/data", "/"), ("/srv/my db/a/data", "/srv/my db"), ("/db/data", "/db"), ("/db2/data", "/")] {
        assert_eq!(mounts::mount_point(mountinfo, Path::new(path)), Path::new(volume));
    }
}
