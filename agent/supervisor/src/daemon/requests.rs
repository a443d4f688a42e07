//! Handles the agent's requests and checks their preconditions.

use std::time::{Duration, Instant};

use regent_sys::build;
use rustix::process::Signal;

use super::children::Server;
use super::jobs::Job;
use super::{Daemon, WAITERS_MAX};
use crate::agent_link::{AgentLink, Ticket};
use crate::block_device::BlockDevice;
use crate::clock::Clocks;
use crate::error::Error;
use crate::probe::ProbeTask;
use crate::protocol::{DataRead, Event, Expiry, Hello, PROTOCOL_VERSION, Request, Rpc, RpcReply, Start, StopMode};
use crate::switch::ArmRequest;
use crate::worker::Task;

impl Daemon {
    /// Handles one request. A slow request gets its reply when it completes.
    pub(super) fn handle(&mut self, request: Request) {
        let Some(link) = &self.agent_link else { return };
        let ticket = Ticket { link_number: link.number, request_id: request.id };
        if !link.hello_received && !matches!(request.what, Rpc::Hello { .. }) {
            let error = Error::Refused("the first request of a connection must be hello".to_owned());
            self.reply(ticket, Err(error));
            return;
        }
        match self.perform(ticket, request.what) {
            Ok(Some(reply)) => {
                let greeted = matches!(reply, RpcReply::Hello(_));
                self.reply(ticket, Ok(reply));
                // Repeat the shutdown request for an agent that restarted during the switchover.
                if greeted && self.shutdown_requested_at.is_some() {
                    self.notify(&Event::ShutdownRequested);
                }
            }
            Ok(None) => {}
            Err(error) => self.reply(ticket, Err(error)),
        }
    }

    /// `None`: the reply comes later.
    fn perform(&mut self, ticket: Ticket, rpc: Rpc) -> Result<Option<RpcReply>, Error> {
        match rpc {
            Rpc::Hello { version, .. } => self.hello(version).map(Some),
            Rpc::Start(start) => self.prepare_start(ticket, start).map(|()| None),
            Rpc::Stop { how, kill_after_ms } => self.stop(ticket, how, Duration::from_millis(kill_after_ms)),
            Rpc::Kill => {
                self.reply_after_exit(ticket)?;
                self.kill_all();
                Ok(None)
            }
            Rpc::Arm { nonce, epoch, boot_ns, raw_ns, kill_budget_ms, expiry } => {
                if nonce != self.nonce {
                    return Err(Error::Refused("the nonce belongs to another supervisor: send hello again".to_owned()));
                }
                let kill_budget = Duration::from_millis(kill_budget_ms);
                self.arm(ArmRequest { epoch, deadline: Clocks { boot_ns, raw_ns }, kill_budget, expiry }).map(Some)
            }
            Rpc::Suspend { epoch } => self.switch.suspend(epoch).map(|()| Some(RpcReply::Ok)),
            Rpc::Disarm { epoch } => self.switch.disarm(epoch).map(|()| Some(RpcReply::Ok)),
            Rpc::Run(job) => self.run_job(ticket, job).map(|()| None),
            Rpc::CheckServer { args, env, timeout_ms } => {
                self.check_server(ticket, &args, env, Duration::from_millis(timeout_ms)).map(|()| None)
            }
            Rpc::CancelJob => {
                if let Some(job) = self.job.as_mut().filter(|job| !matches!(job, Job::Starting { .. })) {
                    job.cancel();
                }
                Ok(Some(RpcReply::Ok))
            }
            Rpc::ProbeDisk => self.submit_probe(ticket, ProbeTask::Disk),
            Rpc::Claim { cluster, proven } => self.submit_probe(ticket, ProbeTask::ClusterMarker { cluster, proven }),
            Rpc::MendWal => self.submit_probe(ticket, ProbeTask::RepairWal),
            Rpc::PassTimelines { next, archive, withdraw } => {
                self.submit_probe(ticket, ProbeTask::SkipTimelines { next, archive, skip_archiving: withdraw })
            }
            Rpc::Write { files } => self.submit_probe(ticket, ProbeTask::WriteFiles(files)),
            Rpc::Reload => {
                let server = self.running_server()?;
                rustix::process::pidfd_send_signal(&server.pidfd, Signal::HUP)
                    .map_err(Error::system("reload the configuration"))?;
                Ok(Some(RpcReply::Ok))
            }
            Rpc::Listen => self.running_server().map(|server| Some(RpcReply::Said { words: server.output_tail.text() })),
            Rpc::Crowd => {
                let server = self.running_server()?.pid;
                Ok(Some(RpcReply::Crowd {
                    is_there: self.cpu_wait.is_long(server) || crate::cpu_saturation::is_saturated(server),
                    idle_mark: crate::cpu_saturation::idle_context_switches(server),
                    disk_writes: self.device.as_ref().and_then(BlockDevice::completed_writes),
                }))
            }
            // Refuse while output is queued: a backlog of large replies would end the connection that renews the lease.
            Rpc::Log | Rpc::ReadData(_) if self.agent_link.as_ref().is_some_and(AgentLink::has_output) => {
                Err(Error::Refused("the supervisor is busy".to_owned()))
            }
            Rpc::Log => Ok(Some(RpcReply::Said { words: self.log.recent() })),
            Rpc::Usage => self.usage_meter.request(ticket).map(|()| None),
            Rpc::ReadData(read @ (DataRead::OldLogs | DataRead::RemoveOldLogs { .. })) => match self.job {
                Some(_) => Err(Error::Refused("a job is using the data directory".to_owned())),
                None => self.data_reader.request(ticket, read).map(|()| None),
            },
            Rpc::ReadData(read) => self.running_server().and_then(|_| self.data_reader.request(ticket, read)).map(|()| None),
            Rpc::Exit => self.exit(ticket),
        }
    }

    fn arm(&mut self, mut arm: ArmRequest) -> Result<RpcReply, Error> {
        if matches!(arm.expiry, Expiry::Suspend { .. }) && !self.can_suspend() {
            arm.expiry = Expiry::Kill;
        }
        let was_suspended = self.switch.state().suspension.is_some();
        self.switch.arm(arm)?;
        if was_suspended {
            self.log.info("resumed the server: its lease was renewed");
        }
        self.ensure_canary();
        Ok(RpcReply::Ok)
    }

    fn running_server(&self) -> Result<&Server, Error> {
        let running = self.server.as_ref().filter(|server| server.exit.is_none());
        running.ok_or_else(|| Error::Refused("no server is running".to_owned()))
    }

    /// Submits a task to the probe thread. The reply follows when its I/O completes.
    fn submit_probe(&mut self, ticket: Ticket, task: ProbeTask) -> Result<Option<RpcReply>, Error> {
        self.probe.submit(task)?;
        self.probe_ticket = Some(ticket);
        Ok(None)
    }

    fn hello(&mut self, version: u32) -> Result<RpcReply, Error> {
        if version != PROTOCOL_VERSION {
            return Err(Error::Refused(format!("the supervisor speaks version {PROTOCOL_VERSION}, the agent version {version}")));
        }
        if let Some(link) = &mut self.agent_link {
            link.hello_received = true;
        }
        let state = self.switch.state();
        let running = self.server.as_ref().map(|server| (server.run_number, server.pid.as_raw_nonzero().get().unsigned_abs()));
        Ok(RpcReply::Hello(Hello {
            nonce: self.nonce,
            build: Some(Box::new((build::VERSION.to_owned(), build::commit().to_owned()))),
            server_replaced: running.is_some_and(|(_, pid)| build::is_replaced(pid)),
            running,
            armed: state.armed.map(|arm| (arm.epoch, arm.deadline.boot_ns, arm.deadline.raw_ns)),
            newest_epoch: state.newest_epoch,
            last_exit: self.last_exit.clone(),
            refused: self.setup.denied_features.clone(),
            takes_in: true,
            disowns: true,
            expects_spaces: true,
            sees_crowds: true,
            has_diagnostics: true,
            checks_server: true,
            can_suspend: self.can_suspend(),
            suspended: state.suspension.is_some(),
            expiry: state.armed.map(|arm| arm.expiry).unwrap_or_default(),
        }))
    }

    fn prepare_start(&mut self, ticket: Ticket, start: Start) -> Result<(), Error> {
        let refuse = |reason: &str| Err(Error::Refused(reason.to_owned()));
        if self.exiting {
            return refuse("the supervisor is shutting down");
        }
        if self.server.is_some() {
            return refuse("the server is running");
        }
        if self.job.is_some() {
            return refuse("a job is running");
        }
        self.worker.submit(Task::PrepareStart(start.clone()));
        self.job = Some(Job::Starting { ticket, start, is_cancelled: false });
        Ok(())
    }

    fn stop(&mut self, ticket: Ticket, mode: StopMode, kill_after: Duration) -> Result<Option<RpcReply>, Error> {
        if let Some(Job::Starting { is_cancelled, .. }) = &mut self.job {
            *is_cancelled = true;
        }
        if self.server.is_none() {
            return Ok(Some(RpcReply::Stopped(None)));
        }
        self.reply_after_exit(ticket)?;
        self.switch.kill_if_suspended();
        let Some(server) = &mut self.server else { return Ok(None) };
        let signal = match mode {
            StopMode::Term => Signal::TERM,
            StopMode::Fast => Signal::INT,
            StopMode::Immediate => Signal::QUIT,
        };
        // With two stop requests, the earlier deadline applies.
        let at = Instant::now() + kill_after;
        server.kill_at = Some(server.kill_at.map_or(at, |before| before.min(at)));
        if rustix::process::pidfd_send_signal(&server.pidfd, signal).is_err() {
            self.log.info("the server exited before it could be stopped");
        }
        Ok(None)
    }

    /// Defers the reply until the process tree is empty.
    fn reply_after_exit(&mut self, ticket: Ticket) -> Result<(), Error> {
        if self.exit_waiters.len() >= WAITERS_MAX {
            return Err(Error::Refused(format!("{WAITERS_MAX} requests are already waiting for the server to exit")));
        }
        self.exit_waiters.push(ticket);
        Ok(())
    }

    fn exit(&mut self, ticket: Ticket) -> Result<Option<RpcReply>, Error> {
        if self.server.is_some() || self.job.is_some() {
            return Err(Error::Refused("the server or a job is running".to_owned()));
        }
        self.reply(ticket, Ok(RpcReply::Ok));
        self.begin_exit("requested by the agent");
        Ok(None)
    }
}
