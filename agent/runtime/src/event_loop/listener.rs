//! Converts supervisor events into inputs of the member state machine.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::bail;
use regent_core::member::Input;
use regent_core::{Clocks, Deadline, Epoch, Nonce, versions};
use regent_engine::Fault;
use regent_engine::traits::DatabaseEngine;
use regent_node::config::Config;
use regent_node::server::exit_diagnosis;
use regent_node::server::supervisor_link::{LinkEvent, SupervisorLink};
use regent_supervisor::protocol::{Exited, Expiry, Hello, Job, Rpc, RpcReply};
use tokio::time::sleep;

use super::Event;
use crate::membership::leaving::Departure;
use crate::server::incidents::Incident;
use crate::server::mount_guard::MountGuard;
use crate::server::oom_kills::OomKills;
use crate::shared::Shared;

/// The timeout for inspecting the data directory. It includes the time to cancel a supervisor job that blocks the inspection.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(10);
const SIGKILL: i32 = 9;

const RETRY_DELAY: Duration = Duration::from_millis(100);

struct Listener {
    shared: Arc<Shared>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    departure: Option<Arc<Departure>>,
    /// The delay between the supervisor's shutdown request and the start of this member's shutdown.
    stop_delay: Duration,
    server_ports: [u16; 2],
    mount_guard: MountGuard,
    oom_kills: OomKills,
}

/// Maintains the supervisor link and forwards its events.
pub(crate) fn connect(
    config: &Config,
    shared: &Arc<Shared>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    departure: Option<Arc<Departure>>,
) -> anyhow::Result<()> {
    let socket: PathBuf = config.supervisor.as_ref().map(|supervisor| supervisor.socket.clone()).unwrap_or_default();
    let (link, mut events) = SupervisorLink::connect(&socket);
    let (reporter, mut progress) = (Arc::clone(shared), link.progress_of_jobs());
    crate::task::spawn(async move {
        let mut logged = None;
        while progress.changed().await.is_ok() {
            let update = progress.borrow_and_update().clone();
            let percent = (update.share * 100.0).floor();
            if logged.replace(percent) != Some(percent) {
                tracing::info!(percent, what = update.what, "Copying");
            }
            reporter.send(Event::RecloneProgress(update.share)).await;
        }
    });
    let link = Arc::new(link);
    if shared.host.set(Arc::clone(&link) as Arc<dyn regent_engine::Host>).is_err() {
        bail!("the supervisor was connected twice");
    }
    let listener = Listener {
        oom_kills: OomKills::watch(),
        shared: Arc::clone(shared),
        engine,
        departure,
        stop_delay: Duration::from_millis(config.hand_over_delay_ms),
        server_ports: config.server_ports(),
        mount_guard: MountGuard::new(config, shared),
    };
    crate::task::spawn(async move {
        let mut is_connected = false;
        loop {
            // Check the mount concurrently, so that it never delays the supervisor's handshake while a lease may be running out.
            let event = tokio::select! {
                event = events.recv() => event,
                () = listener.mount_guard.diagnose_missing_supervisor(), if !is_connected => events.recv().await,
            };
            let Some(event) = event else { return };
            is_connected = event != LinkEvent::Lost;
            listener.handle(event).await;
        }
    });
    Ok(())
}

impl Listener {
    async fn handle(&self, event: LinkEvent) {
        // Retry the port reservation: a server that was started before this agent may have exited and released the ports.
        regent_node::ports::reserve(self.server_ports);
        match event {
            LinkEvent::Connected(hello) if !self.mount_guard.accepts_supervisor(&hello).await => {
                self.send(Input::NotRunning { reason: "the data volume is not mounted".to_owned() }).await;
            }
            LinkEvent::Connected(hello) => on_hello(&self.shared, hello).await,
            LinkEvent::Lost => self.send(Input::SupervisorDown).await,
            LinkEvent::Dying => self.send(Input::Dying).await,
            LinkEvent::Exited(exited) => self.on_exit(&exited).await,
            LinkEvent::ShutdownRequested => {
                if let Some(departure) = &self.departure {
                    departure.begin();
                }
                let (shared, delay) = (Arc::clone(&self.shared), self.stop_delay);
                crate::task::spawn(async move {
                    sleep(delay).await;
                    shared.send(Event::Stop).await;
                });
            }
            LinkEvent::Progress(line) => tracing::debug!(line, "Job"),
        }
    }

    async fn on_exit(&self, exited: &Exited) {
        // Only the output of a server that gave up during its start may decide anything. Clients write into that of any other.
        let gave_up = exited.code != Some(0) && exited.signal != Some(SIGKILL);
        let lacked_memory = self.oom_kills.have_grown() && exited.signal == Some(SIGKILL) && !exited.by_switch;
        let starting = gave_up && self.shared.operations.is_server_starting();
        let recovery = self.engine.as_ref().filter(|_| starting).and_then(|engine| engine.wal_recovery());
        let is_expected = recovery.is_some_and(|recovery| recovery.reveals_standby_minimum(&exited.tail));
        if let Some(recovery) = recovery {
            recovery.record_start_failure(&exited.tail);
        }
        let verdict = self.engine.as_ref().filter(|_| starting).map(|engine| versions::check_log(engine.kind(), &exited.tail));
        let reason = match (exited.code, exited.signal) {
            _ if let Some(verdict) = verdict.filter(|verdict| verdict.refuses(false)) => verdict.message,
            _ if exited.by_switch => "the lease expired: killed by the supervisor".to_owned(),
            (Some(code), _) => {
                let ports = match self.server_ports {
                    [port, 0] => format!("port {port}"),
                    [port, admin] => format!("port {port} or {admin}"),
                };
                let cause = regent_core::Reason::escape(&exit_diagnosis::explain(&exited.tail, starting, &ports));
                format!("the server{}{code}: {cause}", regent_core::compat::EXITED_WITH)
            }
            _ if lacked_memory => format!("the server was terminated by signal {SIGKILL}, probably for lack of memory"),
            (_, Some(signal)) => format!("the server was terminated by signal {signal}"),
            _ => "the server exited".to_owned(),
        };
        tracing::warn!(reason, "Server ended");
        self.shared.verify.on_server_exit();
        if (gave_up && !is_expected) || lacked_memory {
            self.shared.record_incident(if starting { Incident::FailedStart } else { Incident::Crash }, &reason);
        }
        if exited.code != Some(0) {
            self.shared.crash_reason.send_replace(reason.clone());
            self.shared.operations.on_start_failed(&reason, if starting { &exited.tail } else { "" });
        }
        self.send(Input::Exited { reason }).await;
        if let Some((reason, may_wait)) = exit_diagnosis::unusable(&exited.tail).filter(|_| starting) {
            self.send(Input::Unusable { reason, may_wait }).await;
        }
    }

    async fn send(&self, input: Input) {
        self.shared.send(Event::Member(Box::new(input))).await;
    }
}

async fn on_hello(shared: &Arc<Shared>, hello: Hello) {
    crate::builds::note_supervisor(shared, &hello);
    for refused in &hello.refused {
        tracing::info!(refused, "The operating system denied a request of the supervisor");
    }
    shared.can_swap_data.store(hello.takes_in, Ordering::Relaxed);
    shared.clears_cluster_marker.store(hello.disowns, Ordering::Relaxed);
    let empty = match inspect_data_dir(shared).await {
        // A complete copy is staged in `<data>.new` but has not replaced the data directory yet, so finish replacing it first.
        Ok(RpcReply::Inspected { has_new: true, .. }) if hello.running.is_none() => {
            let swapped = shared.host().call_supervisor(Rpc::Run(Job::SwapIn), crate::server::ops::SWAP_TIMEOUT).await;
            tracing::info!(?swapped, "Finished an interrupted swap of the data directory");
            matches!(inspect_data_dir(shared).await, Ok(RpcReply::Inspected { empty: true, .. }))
        }
        Ok(RpcReply::Inspected { empty, .. }) => empty,
        other => {
            tracing::warn!(?other, "The data directory cannot be inspected");
            false
        }
    };
    let armed = hello.armed.map(|(epoch, boot_ns, raw_ns)| {
        let clocks = Clocks { boot: Duration::from_nanos(boot_ns), raw: Duration::from_nanos(raw_ns) };
        (Epoch(epoch), Deadline(clocks))
    });
    let switch = Input::DeadManSwitch {
        can_suspend: hello.can_suspend,
        suspended: hello.suspended,
        ignores_deadline: hello.expiry == Expiry::Ignore,
    };
    shared.send(Event::Member(Box::new(switch))).await;
    let input = Input::SupervisorUp { nonce: Nonce(hello.nonce), running: hello.running.is_some(), armed, empty };
    shared.send(Event::Member(Box::new(input))).await;
}

/// Inspects the data directory. Cancels any job that a previous agent left running; the inspection shows how far it got.
async fn inspect_data_dir(shared: &Shared) -> Result<RpcReply, regent_engine::EngineError> {
    let deadline = tokio::time::Instant::now() + INSPECT_TIMEOUT;
    loop {
        match shared.host().call_supervisor(Rpc::Run(Job::Inspect), INSPECT_TIMEOUT).await {
            Err(error) if error.fault == Fault::Tool && tokio::time::Instant::now() < deadline => {
                tracing::debug!(%error, "The data directory cannot be inspected yet");
                let _cancelled = shared.host().call_supervisor(Rpc::CancelJob, INSPECT_TIMEOUT).await;
                sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}
