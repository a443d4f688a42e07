//! The supervisor suspends a server whose lease is not renewed, and later resumes or kills it.

use regent_core::Epoch;
use regent_core::member::Fence;
use regent_core::settings::SUSPENSION_LIMIT;

use super::World;
use crate::clock::{MS, Micros};
use crate::control::Control;

/// The time until a suspended server is killed. It replaces the real [`SUSPENSION_LIMIT`], which random faults of a few seconds
/// would never reach.
const SHORT_SUSPENSION_LIMIT: Micros = 2500 * MS;

impl World {
    pub(super) fn is_suspended(&self, node: usize) -> bool {
        self.nodes[node].server.process.as_ref().is_some_and(|process| process.suspended)
    }

    pub(super) fn on_suspend_request(&mut self, node: usize, epoch: Epoch) {
        let armed = self.nodes[node]
            .supervisor
            .filter(|supervisor| supervisor.fence_mode == Fence::Suspend)
            .and_then(|supervisor| supervisor.armed_lease);
        if armed.is_some_and(|(armed_for, _)| armed_for == epoch) {
            self.suspend_server(node, epoch);
        }
    }

    pub(super) fn suspend_server(&mut self, node: usize, epoch: Epoch) {
        if self.is_suspended(node) {
            return;
        }
        // Suspension sometimes fails, as when the signalled thread waits for a disk. The supervisor then kills the server.
        let fails = !self.options.stalls_only && self.random.chance(10);
        if fails && self.has_control(Control::SuspensionNotVerified) {
            return;
        }
        let Some(process) = self.nodes[node].server.process.as_mut().filter(|_| !fails) else {
            return self.fence_by_kill(node, epoch);
        };
        process.suspended = true;
        self.coverage.hit("servers suspended");
        self.log(node, "switch", || format!("suspends {epoch}"));
        let armed = move |world: &Self| world.nodes[node].supervisor.and_then(|supervisor| supervisor.armed_lease);
        let before = armed(self);
        let limit = if self.options.stalls_only { SUSPENSION_LIMIT.as_secs() * 1000 * MS } else { SHORT_SUSPENSION_LIMIT };
        self.schedule(limit, move |world| match world.is_suspended(node) && armed(world) == before {
            true if world.has_control(Control::ResumedWithoutLease) => world.resume_server(node),
            true => world.fence_by_kill(node, epoch),
            false => {}
        });
    }

    pub(super) fn resume_server(&mut self, node: usize) {
        if let Some(process) = self.nodes[node].server.process.as_mut().filter(|process| process.suspended) {
            process.suspended = false;
            self.coverage.hit("servers resumed");
            self.log(node, "switch", || "resumes".to_owned());
        }
    }
}
