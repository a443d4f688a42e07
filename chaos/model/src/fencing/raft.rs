//! Ordinary Raft between the two members, with one entry in flight, and the writes that it allows.

use super::{Actions, FencingModel, Log, Voters};

pub(super) fn replication_steps(actions: &mut Actions<'_>) {
    let (me, (host, peer)) = (actions.me, actions.hosts());
    if peer.is_on && (peer.log.term, peer.log.index) > (host.log.term, host.log.index) {
        actions.add("{m} receives the Raft log", |host, peer| host.log = peer.log);
    }
    if host.flushed != host.log {
        actions.add("{m} flushes its Raft log", |host, _| host.flushed = host.log);
    } else if host.applied != host.log && (host.log.voters == Voters::Only(me) || (peer.is_on && peer.flushed == host.log)) {
        actions.add("{m} applies its Raft log", |host, _| host.applied = host.log);
    }
    if actions.state.serves(me) && host.applied.degraded && peer.has_all_writes {
        actions.add("{m} acknowledges a write without its replica", |_, peer| peer.has_all_writes = false);
    }
}

impl FencingModel {
    pub(super) fn proposal_steps(&self, actions: &mut Actions<'_>) {
        let (me, (host, peer)) = (actions.me, actions.hosts());
        let log = host.log;
        let may_lead = log.voters == Voters::Only(me) || (log.voters != Voters::Only(1 - me) && peer.log == log);
        if !may_lead || host.applied != log || log.index >= self.bounds.sync_versions {
            return;
        }
        let mut append = |template, entry: Log| {
            actions.add(template, |host, peer| {
                host.log = Log { index: log.index + 1, ..entry };
                host.flushed = host.log;
                // A primary leaves `Degraded` only when the replica has caught up.
                peer.has_all_writes |= log.degraded && !entry.degraded;
            });
        };
        match (log.primary == me, log.degraded) {
            (true, false) => append("{m} proposes Degraded", Log { degraded: true, ..log }),
            (true, true) if peer.is_on => append("{m} proposes Sync", Log { degraded: false, ..log }),
            (false, false) => append("{m} proposes its promotion", Log { primary: me, ..log }),
            _ => {}
        }
        if let Voters::Joint(keeper) = log.voters {
            append("{m} proposes that both vote", Log { voters: Voters::Both, ..log });
            append("{m} proposes that only one votes", Log { voters: Voters::Only(keeper), ..log });
        } else {
            append("{m} begins to change its peer's vote", Log { voters: Voters::Joint(me), ..log });
        }
    }
}
