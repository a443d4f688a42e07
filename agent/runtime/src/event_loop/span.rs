//! One tracing span per failover, so that its log lines carry the new epoch.

use regent_core::Epoch;
use tracing::Span;

/// The span of the last failover in which this agent was the coordinator or the promoted member.
#[derive(Default)]
pub(crate) struct FailoverSpan(Option<(Epoch, Span)>);

impl FailoverSpan {
    /// The span of the failover that starts `epoch`. Without an epoch, the span is disabled.
    pub(crate) fn for_epoch(&mut self, epoch: Option<Epoch>) -> Span {
        let Some(epoch) = epoch else { return Span::none() };
        let (current, span) = self.0.get_or_insert_with(|| (epoch, new_span(epoch)));
        if *current != epoch {
            (*current, *span) = (epoch, new_span(epoch));
        }
        span.clone()
    }
}

/// Creates the span at the error level, so that it is enabled at every log level.
fn new_span(epoch: Epoch) -> Span {
    tracing::error_span!("failover", epoch = epoch.0)
}
