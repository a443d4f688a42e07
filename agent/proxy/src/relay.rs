//! Copies between a client and its server, through a [`Tracker`].

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use crate::error::Result;
use crate::peer::Peer;
use crate::tracker::{Gate, Phase, Tracker};

/// A transaction that waits this long for its client counts as stalled.
pub(crate) const STALL_TIME: Duration = Duration::from_millis(100);

pub(crate) struct Relay {
    pub(crate) client: Peer,
    pub(crate) server: Peer,
    pub(crate) activity: Activity,
}

pub(crate) struct Activity {
    phase: Phase,
    /// When the phase began.
    pub(crate) since: Instant,
    /// Whether the running or last transaction has stalled.
    pub(crate) has_stalled: bool,
    /// Whether the session has stalled since it was last idle.
    stalled_since_idle: bool,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self { phase: Phase::Idle, since: Instant::now(), has_stalled: false, stalled_since_idle: false }
    }

    /// Zero if the session is in another phase.
    pub(crate) fn time_in(&self, phase: Phase) -> Duration {
        if self.phase == phase { self.since.elapsed() } else { Duration::ZERO }
    }

    fn observe(&mut self, phase: Phase) {
        if phase != self.phase {
            self.stalled_since_idle =
                self.phase != Phase::Idle && (self.stalled_since_idle || self.time_in(Phase::InTransaction) >= STALL_TIME);
            // Statements between transactions do not count: Django sends `SET AUTOCOMMIT` around each one on MySQL.
            if self.phase == Phase::InTransaction {
                self.has_stalled = self.stalled_since_idle;
            }
            (self.phase, self.since) = (phase, Instant::now());
        }
    }
}

impl Relay {
    /// Relays until the session reaches the boundary that `gate` names, and all output is flushed. With [`Gate::Open`],
    /// only an error ends it. It is safe to cancel.
    pub(crate) async fn run(&mut self, tracker: &mut impl Tracker, gate: Gate) -> Result<()> {
        poll_fn(|context| self.poll(context, tracker, gate)).await
    }

    /// Each side is read only once the output to the other side is flushed, which bounds the buffers.
    fn poll(&mut self, context: &mut Context<'_>, tracker: &mut impl Tracker, gate: Gate) -> Poll<Result<()>> {
        let Self { client, server, activity } = self;
        loop {
            tracker.forward_server_data(&mut server.input, &mut client.output)?;
            activity.observe(tracker.phase());
            tracker.forward_client_data(&mut client.input, &mut server.output, gate)?;
            let phase = tracker.phase();
            activity.observe(phase);
            // Ignore a write error here, because the server's error message may still be waiting to be read.
            let requests_sent = matches!(server.poll_flush(context), Poll::Ready(Ok(())));
            let replies_sent = client.poll_flush(context)?.is_ready();
            if requests_sent && replies_sent && gate.is_reached(phase) {
                return Poll::Ready(Ok(()));
            }
            let got_reply = replies_sent && server.poll_read(context)?.is_ready();
            let got_request = requests_sent && client.has_capacity() && client.poll_read(context)?.is_ready();
            if !got_reply && !got_request {
                if phase == Phase::Idle {
                    client.shrink();
                    server.shrink();
                }
                return Poll::Pending;
            }
        }
    }

    /// Forwards a reply that has already arrived, because it may acknowledge a commit.
    pub(crate) fn forward_pending_reply(&mut self, tracker: &mut impl Tracker) {
        if self.server.poll_read(&mut Context::from_waker(Waker::noop())).is_ready() {
            let _closes_anyway = tracker.forward_server_data(&mut self.server.input, &mut self.client.output);
        }
    }
}
