//! Drives the fencing decisions of a two-member cluster ([`regent_core::power_fencing`]), and carries them out.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use prometheus::{IntGauge, Registry};
use regent_core::power_fencing::{Arming, Fencer, FencingState, FencingStatus, Heartbeat, Input, Observation, Output};
use regent_core::{MemberId, coordinator};
use regent_node::clock;
use regent_node::config::Config;
use regent_node::external::split_address;
use regent_node::fencing::{FenceDevice, FencingFile};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::Runtime;
use crate::power_fencing::{self as tasks, Published};
use crate::task::spawn;

/// How long an agent whose server has stopped waits to give up its vote. If it exits with its vote, its host is fenced.
const EXIT_WAIT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(crate) enum FencingEvent {
    Input(Input),
    Heartbeat(MemberId, Heartbeat, oneshot::Sender<Heartbeat>),
    /// The reply is sent once the checks have begun.
    CheckDevices(oneshot::Sender<()>),
    Confirm(oneshot::Sender<Result<(), String>>),
    TookOver,
}

pub(crate) struct PowerFencing {
    file: FencingFile,
    /// `None` unless the cluster has two members.
    fencer: Option<Fencer>,
    devices: Vec<FenceDevice>,
    inherited: Option<(Arming, SystemTime)>,
    saving: Option<JoinHandle<()>>,
    /// Ends all fence agents. `power_off` is its child.
    running: CancellationToken,
    power_off: CancellationToken,
    exit_wanted_at: Option<Instant>,
    ready: IntGauge,
}

impl PowerFencing {
    pub(crate) fn open(config: &Config, registry: &Registry) -> anyhow::Result<Option<Self>> {
        let Some(path) = config.fencing_file.as_ref().filter(|_| !config.witness) else { return Ok(None) };
        let ready =
            IntGauge::new("regent_fencing_ready", "0 if this member would not continue without the other of two members.")?;
        registry.register(Box::new(ready.clone()))?;
        Ok(Some(Self {
            // A bad file must not keep the database down. Without devices, the primary gets the only vote.
            file: FencingFile::load(path)
                .inspect_err(|error| tracing::error!("Power fencing is off: {error:#}"))
                .unwrap_or_default(),
            fencer: None,
            devices: Vec::new(),
            inherited: tasks::load_arming(&config.directory),
            saving: None,
            running: CancellationToken::new(),
            power_off: CancellationToken::new(),
            exit_wanted_at: None,
            ready,
        }))
    }
}

impl Drop for PowerFencing {
    fn drop(&mut self) {
        self.running.cancel();
    }
}

impl Runtime {
    pub(super) fn fencer(&self) -> Option<&Fencer> {
        self.fencing.as_ref()?.fencer.as_ref()
    }

    /// A request that gets no reply here is refused, because fencing is inactive.
    pub(super) fn on_fencing_event(&mut self, event: FencingEvent) {
        let Some(own) = self.observe_for_fencing() else { return };
        let Some(fencer) = self.fencing.as_mut().and_then(|fencing| fencing.fencer.as_mut()) else {
            return self.publish_fencing(&own);
        };
        let outputs = match event {
            FencingEvent::Input(input) => fencer.step(&own, input),
            FencingEvent::Heartbeat(from, ..) if from != fencer.peer() => return,
            FencingEvent::Heartbeat(_, heartbeat, reply) => {
                let outputs = fencer.step(&own, Input::Request(heartbeat));
                let _gone = reply.send(fencer.heartbeat(&own));
                outputs
            }
            FencingEvent::CheckDevices(reply) => {
                let _gone = reply.send(());
                fencer.step(&own, Input::CheckDevices)
            }
            FencingEvent::Confirm(reply) => {
                let result = fencer.confirm(&own);
                let _gone = reply.send(result.clone().map(drop));
                result.unwrap_or_default()
            }
            FencingEvent::TookOver => {
                let (outputs, notice) = (fencer.step(&own, Input::TakeoverEnded), fencer.loss_notice(self.shared.state().epoch));
                // This event can overtake the new state and leadership.
                self.on_state();
                self.on_leadership();
                self.member.on_peer_powered_off();
                self.coordinator_step(coordinator::Input::Notice(notice));
                outputs
            }
        };
        outputs.into_iter().for_each(|output| self.execute_fencing(output));
        self.publish_fencing(&own);
    }

    /// Whether an agent that is otherwise ready to exit must stay until the votes have moved.
    pub(super) fn waits_for_votes(&mut self) -> bool {
        let Some((own, fencing)) = self.observe_for_fencing().zip(self.fencing.as_mut()) else { return false };
        let waited = fencing.exit_wanted_at.get_or_insert_with(Instant::now).elapsed();
        waited < EXIT_WAIT && fencing.fencer.as_ref().is_some_and(|fencer| !fencer.may_exit(&own))
    }

    /// Also replaces the fencer if the peer has changed.
    fn observe_for_fencing(&mut self) -> Option<Observation> {
        let (fencing, consensus) = (self.fencing.as_mut()?, self.shared.consensus());
        let (state, voters) = (consensus.logged_state(), consensus.voters());
        let peer = voters.peer(self.shared.me, &state).and_then(|peer| state.members.get_key_value(&peer));
        if peer.map(|(id, _)| *id) != fencing.fencer.as_ref().map(Fencer::peer) {
            std::mem::take(&mut fencing.running).cancel();
            let host = peer.and_then(|(_, info)| split_address(&info.peer_address).ok()).unwrap_or_default().0;
            fencing.devices = fencing.file.devices(&host).to_vec();
            let names = fencing.devices.iter().map(FenceDevice::name).collect();
            let inherited = fencing.inherited.and_then(|saved| tasks::recent_arming(saved, state.settings.patience()));
            fencing.fencer = peer.map(|(id, _)| Fencer::new(*id, names, fencing.file.delay(), inherited));
        }
        let now = clock::now();
        let own = Observation::new(now, &self.member, &state, voters, consensus.disk_wait());
        Some(own.with_history(clock::wall_ms(), self.routing.quorum_age(now)))
    }

    fn execute_fencing(&mut self, output: Output) {
        let Some((peer, fencing)) = self.fencer().map(Fencer::peer).zip(self.fencing.as_mut()) else { return };
        let shared = Arc::clone(&self.shared);
        match output {
            Output::Send(heartbeat) => drop(spawn(tasks::send_heartbeat(shared, peer, heartbeat))),
            // While the disk hangs, the file only ages.
            Output::Save(_) if fencing.saving.as_ref().is_some_and(|task| !task.is_finished()) => {}
            Output::Save(arming) => {
                let at = SystemTime::now();
                fencing.saving = Some(tokio::task::spawn_blocking(move || tasks::save_arming(&shared.agent_dir, arming, at)));
            }
            Output::Check { id, device } => {
                spawn(tasks::check(shared, id, fencing.devices[device].clone(), fencing.running.clone()));
            }
            Output::PowerOff { id, device } => {
                fencing.power_off = fencing.running.child_token();
                spawn(tasks::power_off(shared, peer, id, fencing.devices[device].clone(), fencing.power_off.clone()));
            }
            Output::CancelPowerOff => fencing.power_off.cancel(),
            Output::TakeOver => drop(spawn(tasks::take_over(shared, peer))),
            other => unreachable!("{other:?} is not carried out"),
        }
    }

    fn publish_fencing(&mut self, own: &Observation) {
        let split_brain = self.fencer().and_then(|fencer| fencer.split_brain(own));
        if let Some((_, coordinator)) = &mut self.coordinator {
            coordinator.hold(split_brain);
        }
        let new = self.fencer().map_or_else(Published::default, |fencer| Published {
            peer: Some(fencer.peer()),
            vote_goal: fencer.vote_goal(own),
            may_take_over: fencer.may_take_over(own),
            status: fencer.status(own),
        });
        let is_ready = !matches!(new.status.state, FencingState::NotReady | FencingState::Blocked);
        self.fencing.iter().for_each(|fencing| fencing.ready.set(is_ready.into()));
        if *self.shared.fencing.borrow() != new {
            let old = self.shared.fencing.send_replace(new.clone());
            self.log_changes(&old.status, &new.status);
        }
    }

    fn log_changes(&self, old: &FencingStatus, new: &FencingStatus) {
        let message = self.shared.with_names(&new.message);
        match new.state {
            _ if new.message == old.message => {}
            FencingState::Inactive => tracing::info!("Power fencing is inactive: the cluster no longer has two members"),
            FencingState::Fencing | FencingState::Blocked => tracing::warn!("{message}"),
            _ => tracing::info!("{message}"),
        }
        for (_, device) in old.devices.iter().zip(&new.devices).filter(|(old, new)| old.error.is_none() && new.error.is_some()) {
            tracing::warn!(device = device.name, error = device.error, "A fence device does not work");
        }
    }
}
