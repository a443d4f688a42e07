//! Formats a state as one line of a counterexample trace.

use std::fmt::Write as _;

use super::state::{Data, History, Server, Set};
use crate::explore::letter;
use crate::options::Bounds;

pub(super) fn describe(state: &Data, bounds: &Bounds) -> String {
    let mut line = String::new();
    for (index, member) in (0..).zip(&state.members[..bounds.databases()]) {
        let _ = write!(line, "{}[{}] {}", letter(index), writes(member.history), server(member.server));
        if member.record.frozen > 0 {
            let _ = write!(line, " (frozen for {})", member.record.frozen);
        }
        if member.lost_writes {
            line.push_str(" (has forgotten)");
        }
        line.push_str("; ");
    }
    let raft = &state.raft;
    let mode = if raft.sync { "Sync" } else { "Degraded" };
    let _ = write!(line, "epoch {} of {}, {mode} {}", raft.epoch, letter(raft.primary), names(raft.set));
    let _ = write!(
        line,
        " v{} floor [{}]; acknowledged [{}]",
        raft.version,
        writes(raft.min_position),
        writes(state.acked_up_to(u8::MAX))
    );
    line
}

fn server(server: Server) -> String {
    match server {
        Server::Down => "down".to_owned(),
        Server::Detached => "detached".to_owned(),
        Server::Following { primary, acknowledges: true } => format!("follows {} and acknowledges", letter(primary)),
        Server::Following { primary, .. } => format!("follows {}", letter(primary)),
        Server::Granted { epoch, .. } => format!("has the lease of {epoch}"),
        Server::Writable { epoch, waits: true } => format!("OPEN in {epoch}"),
        Server::Writable { epoch, .. } => format!("OPEN in {epoch}, waits for nobody"),
    }
}

fn writes(history: History) -> String {
    (0..8).filter(|write| history & 1 << write != 0).map(|write| char::from(b'1' + write)).collect()
}

fn names(set: Set) -> String {
    let names: Vec<String> = (0..8).filter(|member| set & 1 << member != 0).map(|member| letter(member).to_string()).collect();
    format!("{{{}}}", names.join(","))
}
