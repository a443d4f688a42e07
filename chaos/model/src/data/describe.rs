//! Formats a state as one line of a counterexample trace.

use std::fmt::Write as _;

use super::state::{Condition, DataState, History, MemberSet, Server};
use crate::explore::member_letter;
use crate::options::Bounds;

pub(super) fn describe(state: &DataState, bounds: &Bounds) -> String {
    let mut line = String::new();
    for (index, member) in (0..).zip(&state.members[..bounds.database_count()]) {
        let _ = write!(line, "{}[{}] {}", member_letter(index), format_writes(member.history), format_server(member.server));
        if member.record.frozen_epoch > 0 {
            let _ = write!(line, " (frozen for {})", member.record.frozen_epoch);
        }
        if member.lost_writes {
            line.push_str(" (has forgotten)");
        }
        if member.condition != Condition::Healthy {
            let _ = write!(line, " ({:?})", member.condition);
        }
        line.push_str("; ");
    }
    let raft = &state.raft;
    let mode = if raft.is_synchronous { "Sync" } else { "Degraded" };
    let _ = write!(line, "epoch {} of {}, {mode} {}", raft.epoch, member_letter(raft.primary), format_members(raft.sync_set));
    let _ = write!(
        line,
        " v{} floor [{}]; acknowledged [{}]",
        raft.sync_version,
        format_writes(raft.min_position),
        format_writes(state.acked_up_to(u8::MAX))
    );
    line
}

fn format_server(server: Server) -> String {
    match server {
        Server::Down => "down".to_owned(),
        Server::Detached => "detached".to_owned(),
        Server::Following { primary, acknowledges: true } => format!("follows {} and acknowledges", member_letter(primary)),
        Server::Following { primary, .. } => format!("follows {}", member_letter(primary)),
        Server::LeaseGranted { epoch, .. } => format!("has the lease of {epoch}"),
        Server::Writable { epoch, commits_wait: true } => format!("OPEN in {epoch}"),
        Server::Writable { epoch, .. } => format!("OPEN in {epoch}, waits for nobody"),
    }
}

fn format_writes(history: History) -> String {
    (0..8).filter(|write| history & 1 << write != 0).map(|write| char::from(b'1' + write)).collect()
}

fn format_members(set: MemberSet) -> String {
    let names: Vec<String> =
        (0..8).filter(|member| set & 1 << member != 0).map(|member| member_letter(member).to_string()).collect();
    format!("{{{}}}", names.join(","))
}
