use super::*;
use crate::Reason;

const ME: MemberId = MemberId(1);
const PEER: MemberId = MemberId(2);
const DELAY: Duration = Duration::from_secs(1);
const TIMEOUT_MS: u128 = 5600;

/// A primary with two devices, whose checks are answered at once.
struct Host {
    fencer: Fencer,
    own: Observation,
    power: [Result<Power, String>; 2],
}

impl Host {
    fn booted() -> Self {
        let own = Observation {
            now: Clocks::default(),
            me: ME,
            voters: Voters::new(3, vec![[ME, PEER].into()]),
            supervisor: Some(Nonce(1)),
            wall_ms: 0,
            run: 1,
            has_quorum: true,
            is_disk_stalled: false,
            is_leaving: false,
            rank: Ok(0),
            primary: Some(ME),
            has_candidate: true,
            is_paused: false,
            tolerance: Duration::from_secs(5),
            agent_restart_timeout: Duration::from_secs(15),
            stream_silence: None,
        };
        Self {
            fencer: Fencer::new(PEER, vec!["bmc".into(), "pdu".into()], DELAY, None),
            own,
            power: [Ok(Power::On), Ok(Power::On)],
        }
    }

    fn armed() -> Self {
        let mut host = Self::booted();
        host.step(Input::Reply(host.reply()));
        host
    }

    fn reply(&self) -> Heartbeat {
        let reply = Heartbeat { voters: self.own.voters.clone(), has_devices: true, is_armed: true, ..Heartbeat::default() };
        reply.answering(&self.fencer.heartbeat(&self.own))
    }

    fn step(&mut self, input: Input) -> Vec<Output> {
        let mut outputs = self.fencer.step(&self.own, input);
        for output in outputs.clone() {
            if let Output::Check { id, device } = output {
                outputs.extend(self.step(Input::DeviceAnswered { id, result: self.power[device].clone() }));
            }
        }
        outputs
    }

    /// Repeats `input` for a minute at most. Returns the milliseconds until the next power-off, its ID and its device.
    fn next_power_off(&mut self, input: &Input) -> Option<(u128, u64, usize)> {
        (1..=600).find_map(|tick| {
            self.own.now = self.own.now.plus(Duration::from_millis(100));
            self.step(input.clone()).into_iter().find_map(|output| match output {
                Output::PowerOff { id, device } => Some((tick * 100, id, device)),
                _ => None,
            })
        })
    }

    fn fences_after(&mut self) -> Option<u128> {
        self.next_power_off(&Input::Tick).map(|(ms, ..)| ms)
    }
}

#[test]
fn replica_gives_a_head_start_only_to_a_primary_that_is_on() {
    for (rank, power, delay_ms) in [(0, Power::On, 0), (1, Power::On, 1000), (1, Power::Off, 0)] {
        let mut host = Host::armed();
        (host.own.rank, host.power) = (Ok(rank), [Ok(power), Ok(power)]);
        assert_eq!(host.fences_after(), Some(TIMEOUT_MS + delay_ms));
    }
}

#[test]
fn only_a_reply_from_an_idle_peer_with_the_same_voters_arms() {
    let reply = || Host::booted().reply();
    let newer = Heartbeat { voters: Voters::new(4, vec![[ME, PEER].into()]), ..reply() };
    for input in [Input::Request(reply()), Input::Reply(newer), Input::Reply(Heartbeat { is_fencing: true, ..reply() })] {
        let mut host = Host::booted();
        host.step(input);
        assert_eq!(host.fences_after(), None);
        assert!(Reason::TakeoverUnsafe.is_in(&host.fencer.confirm(&host.own).unwrap_err()));
    }
}

#[test]
fn member_that_may_have_been_paused_fences_only_after_a_reply_to_a_later_request() {
    for (monotonic_s, wall_ms) in [(30, 0), (0, 30_000)] {
        let mut host = Host::armed();
        let early_reply = host.reply();
        (host.own.now, host.own.wall_ms) = (host.own.now.plus(Duration::from_secs(monotonic_s)), wall_ms);
        host.step(Input::Reply(early_reply));
        assert_eq!(host.fences_after(), None);
        assert!(Reason::TakeoverUnsafe.is_in(&host.fencer.confirm(&host.own).unwrap_err()));
        host.step(Input::Reply(host.reply()));
        assert_eq!(host.fences_after(), Some(TIMEOUT_MS));
    }
}

#[test]
fn restarted_agent_never_fences_and_accepts_a_confirmation_only_on_the_same_boot_and_log() {
    for (supervisor, term, is_accepted) in [(1, 3, true), (2, 3, false), (1, 2, false)] {
        let mut host = Host::booted();
        host.fencer.inherited = Some(Arming { supervisor: Nonce(1), term: 3 });
        (host.own.supervisor, host.own.voters.term) = (Some(Nonce(supervisor)), term);
        host.power = [Ok(Power::Off), Ok(Power::Off)];
        assert_eq!(host.fences_after(), None);
        assert_eq!(host.fencer.status(&host.own).state, FencingState::Blocked);
        assert_eq!(host.fencer.confirm(&host.own).is_ok(), is_accepted);
    }
}

#[test]
fn pause_voids_a_power_off_that_is_under_way() {
    let mut host = Host::armed();
    let (_, id, _) = host.next_power_off(&Input::Tick).unwrap();
    host.own.wall_ms += 30_000;
    assert!(!host.step(Input::DeviceAnswered { id, result: Ok(Power::Off) }).contains(&Output::TakeOver));
}

#[test]
fn two_members_that_both_continued_alone_say_so() {
    let mut host = Host::armed();
    host.own.voters = Voters::new(4, vec![[ME].into()]);
    assert_eq!(host.fencer.split_brain(&host.own), None);
    host.step(Input::Request(Heartbeat { voters: Voters::new(4, vec![[PEER].into()]), ..host.reply() }));
    assert!(Reason::MembersSplitBrain.is_in(&host.fencer.status(&host.own).message));
}

#[test]
fn heartbeats_of_an_agent_that_keeps_restarting_without_a_quorum_do_not_count() {
    for has_quorum in [true, false] {
        let mut host = Host::armed();
        host.own.has_quorum = has_quorum;
        for run in 1..=3 {
            host.step(Input::Reply(Heartbeat { run, ..host.reply() }));
        }
        assert_eq!(host.next_power_off(&Input::Reply(Heartbeat { run: 3, ..host.reply() })).is_none(), has_quorum);
    }
}

#[test]
fn heartbeat_cancels_a_power_off_and_voids_its_result() {
    let mut host = Host::armed();
    let (_, id, _) = host.next_power_off(&Input::Tick).unwrap();
    assert!(host.step(Input::Request(host.reply())).contains(&Output::CancelPowerOff));
    assert!(!host.step(Input::DeviceAnswered { id, result: Ok(Power::Off) }).contains(&Output::TakeOver));
}

#[test]
fn failed_power_offs_use_the_fallback_and_end_with_the_operator() {
    let (mut host, mut devices) = (Host::armed(), Vec::new());
    while let Some((_, id, device)) = host.next_power_off(&Input::Tick) {
        let mut pending = vec![Output::PowerOff { id, device }];
        while let Some(output) = pending.pop() {
            assert_ne!(output, Output::TakeOver);
            if let Output::PowerOff { id, device } = output {
                devices.push(device);
                pending.extend(host.step(Input::DeviceAnswered { id, result: Ok(Power::On) }));
            }
        }
    }
    assert_eq!(devices, [0, 1, 0, 1, 0, 1]);
    assert!(host.fencer.status(&host.own).message.contains("`regentctl fencing confirm m2`"));
    host.step(Input::CheckDevices);
    assert!(host.fencer.confirm(&host.own).unwrap_err().contains("is on"));
    host.power = [Err("timeout".into()), Err("timeout".into())];
    host.step(Input::CheckDevices);
    assert!(host.fencer.confirm(&host.own).unwrap().contains(&Output::TakeOver));
}

#[test]
fn device_that_reported_a_running_peer_as_off_is_not_used() {
    let mut host = Host::armed();
    host.power[0] = Ok(Power::Off);
    host.step(Input::CheckDevices);
    host.step(Input::Reply(host.reply()));
    assert_eq!(host.next_power_off(&Input::Tick).unwrap().2, 1);
}

#[test]
fn peer_with_a_hung_disk_is_fenced_unless_the_own_disk_hangs_too() {
    for is_shared in [false, true] {
        let mut host = Host::armed();
        host.own.is_disk_stalled = is_shared;
        let stalled = Input::Reply(Heartbeat { is_disk_stalled: true, ..host.reply() });
        assert_eq!(host.next_power_off(&stalled).is_none(), is_shared);
    }
}

#[test]
fn primary_that_still_streams_gets_time_to_restart_its_agent() {
    let mut host = Host::armed();
    (host.own.rank, host.own.stream_silence) = (Ok(1), Some(Duration::ZERO));
    assert_eq!(host.fences_after(), Some(16_000));
}

#[test]
fn leaving_primary_keeps_the_vote_unless_its_replica_can_serve() {
    for (has_candidate, peer_leaves, keeper) in [(true, false, PEER), (false, false, ME), (true, true, ME)] {
        let mut host = Host::armed();
        (host.own.is_leaving, host.own.has_candidate) = (true, has_candidate);
        host.step(Input::Reply(Heartbeat { is_leaving: peer_leaves, ..host.reply() }));
        assert_eq!(host.fencer.vote_goal(&host.own), Some(VoteGoal::Only(keeper)));
        assert!(!host.fencer.may_exit(&host.own));
    }
}

#[test]
fn missing_devices_never_leave_the_replica_as_the_only_voter() {
    let mut host = Host::armed();
    host.own.primary = Some(PEER);
    for (reply, goal) in
        [(Heartbeat { has_devices: false, ..host.reply() }, Some(VoteGoal::Only(PEER))), (Heartbeat::default(), None)]
    {
        host.step(Input::Reply(reply));
        assert_eq!(host.fencer.vote_goal(&host.own), goal);
    }
}

#[test]
fn replica_is_not_ready_while_its_peer_calls_but_never_replies() {
    let mut host = Host::armed();
    host.own.primary = Some(PEER);
    assert_eq!(host.next_power_off(&Input::Request(host.reply())), None);
    assert_eq!(host.fencer.status(&host.own).state, FencingState::NotReady);
}

#[test]
fn only_the_primary_fences_a_peer_that_calls_but_never_replies() {
    for primary in [ME, PEER] {
        let mut host = Host::armed();
        host.own.primary = Some(primary);
        assert_eq!(host.next_power_off(&Input::Request(host.reply())).is_some(), primary == ME);
    }
}
