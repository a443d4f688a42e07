//! Handles the agent's requests and checks their preconditions.

use std::time::{Duration, Instant};

use regent_sys::build;
use rustix::process::Signal;

use super::children::Server;
use super::jobs::Job;
use super::{Daemon, WAITERS_MAX};
use crate::block_device::BlockDevice;
use crate::clock::Clocks;
use crate::error::Error;
use crate::link::{Link, Ticket};
use crate::probe::Touch;
use crate::protocol::{Ask, Done, Event, Expiry, Hello, PROTOCOL_VERSION, Request, Start, StopMode};
use crate::switch::Arm;
use crate::worker::Task;

// === impl Daemon ===

impl Daemon {
    /// One request. What cannot be answered now is answered when it is done.
    pub(super) fn handle(&mut self, request: Request) {
        let Some(link) = &self.link else { return };
        let ticket = Ticket { link: link.number, id: request.id };
        if !link.greeted && !matches!(request.what, Ask::Hello { .. }) {
            let error = Error::Refused("the first request of a connection must be hello".to_owned());
            self.reply(ticket, Err(error));
            return;
        }
        match self.perform(ticket, request.what) {
            Ok(Some(done)) => {
                let greeted = matches!(done, Done::Hello(_));
                self.reply(ticket, Ok(done));
                // An agent that was restarted in the middle of a hand-over must not miss that one was asked for.
                if greeted && self.shutdown.is_some() {
                    self.tell(&Event::ShutdownRequested);
                }
            }
            Ok(None) => {}
            Err(error) => self.reply(ticket, Err(error)),
        }
    }

    /// `None`: the reply comes later.
    fn perform(&mut self, ticket: Ticket, ask: Ask) -> Result<Option<Done>, Error> {
        match ask {
            Ask::Hello { version, .. } => self.hello(version).map(Some),
            Ask::Start(start) => self.prepare_start(ticket, start).map(|()| None),
            Ask::Stop { how, kill_after_ms } => self.stop(ticket, how, Duration::from_millis(kill_after_ms)),
            Ask::Kill => {
                self.wait_for_end(ticket)?;
                self.kill_all();
                Ok(None)
            }
            Ask::Arm { nonce, epoch, boot_ns, raw_ns, kill_budget_ms, expiry } => {
                if nonce != self.nonce {
                    return Err(Error::Refused("the nonce belongs to another supervisor: send hello again".to_owned()));
                }
                let kill_budget = Duration::from_millis(kill_budget_ms);
                self.arm(Arm { epoch, deadline: Clocks { boot_ns, raw_ns }, kill_budget, expiry }).map(Some)
            }
            Ask::Suspend { epoch } => self.switch.suspend(epoch).map(|()| Some(Done::Ok)),
            Ask::Disarm { epoch } => self.switch.disarm(epoch).map(|()| Some(Done::Ok)),
            Ask::Run(job) => self.run_job(ticket, job).map(|()| None),
            Ask::CancelJob => {
                if let Some(job) = self.job.as_mut().filter(|job| !matches!(job, Job::Starting { .. })) {
                    job.cancel();
                }
                Ok(Some(Done::Ok))
            }
            Ask::ProbeDisk => self.touch(ticket, Touch::Disk),
            Ask::Claim { cluster, proven } => self.touch(ticket, Touch::Claim { cluster, proven }),
            Ask::MendWal => self.touch(ticket, Touch::Wal),
            Ask::PassTimelines { next, archive, withdraw } => self.touch(ticket, Touch::Timelines { next, archive, withdraw }),
            Ask::Write { files } => self.touch(ticket, Touch::Files(files)),
            Ask::Reload => {
                let server = self.running()?;
                rustix::process::pidfd_send_signal(&server.pidfd, Signal::HUP)
                    .map_err(Error::system("reload the configuration"))?;
                Ok(Some(Done::Ok))
            }
            Ask::Listen => self.running().map(|server| Some(Done::Said { words: server.tail.text() })),
            Ask::Crowd => self.running().map(|server| {
                Some(Done::Crowd {
                    is_there: crate::cpu_saturation::is_there(server.pid),
                    idle_mark: crate::cpu_saturation::idle_mark(server.pid),
                    disk_writes: self.device.as_ref().and_then(BlockDevice::completed_writes),
                })
            }),
            // A backlog of large replies would end the connection that renews the lease.
            Ask::Log if self.link.as_ref().is_some_and(Link::has_output) => {
                Err(Error::Refused("the supervisor is busy".to_owned()))
            }
            Ask::Log => Ok(Some(Done::Said { words: self.log.recent() })),
            Ask::Usage => self.meter.ask(ticket).map(|()| None),
            Ask::Exit => self.exit(ticket),
        }
    }

    fn arm(&mut self, mut arm: Arm) -> Result<Done, Error> {
        if matches!(arm.expiry, Expiry::Suspend { .. }) && !self.can_suspend() {
            arm.expiry = Expiry::Kill;
        }
        let was_suspended = self.switch.state().suspension.is_some();
        self.switch.arm(arm)?;
        if was_suspended {
            self.log.say("resumed the server: its lease was renewed");
        }
        self.keep_canary();
        Ok(Done::Ok)
    }

    fn running(&self) -> Result<&Server, Error> {
        let running = self.server.as_ref().filter(|server| server.end.is_none());
        running.ok_or_else(|| Error::Refused("no server is running".to_owned()))
    }

    /// The reply comes when the disk has answered.
    fn touch(&mut self, ticket: Ticket, touch: Touch) -> Result<Option<Done>, Error> {
        self.probe.ask(touch)?;
        self.probe_ticket = Some(ticket);
        Ok(None)
    }

    fn hello(&mut self, version: u32) -> Result<Done, Error> {
        if version != PROTOCOL_VERSION {
            return Err(Error::Refused(format!("the supervisor speaks version {PROTOCOL_VERSION}, the agent version {version}")));
        }
        if let Some(link) = &mut self.link {
            link.greeted = true;
        }
        let state = self.switch.state();
        let running = self.server.as_ref().map(|server| (server.run, server.pid.as_raw_nonzero().get().unsigned_abs()));
        Ok(Done::Hello(Hello {
            nonce: self.nonce,
            build: Some(Box::new((build::VERSION.to_owned(), build::commit().to_owned()))),
            server_replaced: running.is_some_and(|(_, pid)| build::is_replaced(pid)),
            running,
            armed: state.armed.map(|arm| (arm.epoch, arm.deadline.boot_ns, arm.deadline.raw_ns)),
            newest_epoch: state.newest,
            last_exit: self.last_exit.clone(),
            refused: self.setup.refused.clone(),
            takes_in: true,
            disowns: true,
            expects_spaces: true,
            sees_crowds: true,
            has_diagnostics: true,
            can_suspend: self.can_suspend(),
            suspended: state.suspension.is_some(),
            expiry: state.armed.map(|arm| arm.expiry).unwrap_or_default(),
        }))
    }

    fn prepare_start(&mut self, ticket: Ticket, start: Start) -> Result<(), Error> {
        let refuse = |why: &str| Err(Error::Refused(why.to_owned()));
        if self.ending {
            return refuse("the supervisor is shutting down");
        }
        if self.server.is_some() {
            return refuse("the server is running");
        }
        if self.job.is_some() {
            return refuse("a job runs");
        }
        self.worker.give(Task::PrepareStart(start.clone()));
        self.job = Some(Job::Starting { ticket, start, is_cancelled: false });
        Ok(())
    }

    fn stop(&mut self, ticket: Ticket, how: StopMode, kill_after: Duration) -> Result<Option<Done>, Error> {
        if let Some(Job::Starting { is_cancelled, .. }) = &mut self.job {
            *is_cancelled = true;
        }
        if self.server.is_none() {
            return Ok(Some(Done::Stopped(None)));
        }
        self.wait_for_end(ticket)?;
        self.switch.kill_if_suspended();
        let Some(server) = &mut self.server else { return Ok(None) };
        let signal = match how {
            StopMode::Term => Signal::TERM,
            StopMode::Fast => Signal::INT,
            StopMode::Immediate => Signal::QUIT,
        };
        // Of two stops the stricter limit counts.
        let at = Instant::now() + kill_after;
        server.kill_at = Some(server.kill_at.map_or(at, |before| before.min(at)));
        if rustix::process::pidfd_send_signal(&server.pidfd, signal).is_err() {
            self.log.say("the server exited before it could be stopped");
        }
        Ok(None)
    }

    /// The reply comes when the tree is empty.
    fn wait_for_end(&mut self, ticket: Ticket) -> Result<(), Error> {
        if self.waiters.len() >= WAITERS_MAX {
            return Err(Error::Refused(format!("{WAITERS_MAX} requests are already waiting for the server to exit")));
        }
        self.waiters.push(ticket);
        Ok(())
    }

    fn exit(&mut self, ticket: Ticket) -> Result<Option<Done>, Error> {
        if self.server.is_some() || self.job.is_some() {
            return Err(Error::Refused("the server or a job is running".to_owned()));
        }
        self.reply(ticket, Ok(Done::Ok));
        self.end("requested by the agent");
        Ok(None)
    }
}
