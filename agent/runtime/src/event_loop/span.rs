//! One tracing span per failover, so that its log lines carry the new epoch.

use regent_core::Epoch;
use tracing::Span;

/// The span of the last failover that this agent took part in, as coordinator or as the member that was appointed.
#[derive(Default)]
pub(crate) struct FailoverSpan(Option<(Epoch, Span)>);

// === impl FailoverSpan ===

impl FailoverSpan {
    /// The span for what is done to begin `epoch`; none for what belongs to no failover.
    pub(crate) fn of(&mut self, epoch: Option<Epoch>) -> Span {
        let Some(epoch) = epoch else { return Span::none() };
        let (of, span) = self.0.get_or_insert_with(|| (epoch, new(epoch)));
        if *of != epoch {
            (*of, *span) = (epoch, new(epoch));
        }
        span.clone()
    }
}

/// Its level is that of errors, so that it is there whatever is logged.
fn new(epoch: Epoch) -> Span {
    tracing::error_span!("failover", epoch = epoch.0)
}
