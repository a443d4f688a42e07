//! The part of the agent that only authenticated callers can read, and that records their requests.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use regent_journal::Request;
use serde_json::Value;

use crate::ActError;
use crate::query::Query;

/// The agent's journal and other private data.
#[async_trait]
pub trait Diagnostics: Send + Sync {
    /// Adds a request to the journal, by default at the present time. It must not block.
    fn record(&self, request: Request, at_ms: Option<u64>);

    /// Answers a caller who has the role `view`.
    async fn read(&self, topic: Topic) -> Result<Value, ActError>;

    /// Sends a message to every notification target, and returns each result.
    async fn test_notifications(&self, actor: &str) -> Result<Value, ActError>;
}

/// What a cluster member adds to the API. An agent that has not joined yet has neither.
#[derive(Clone, Default)]
pub struct Auditing {
    /// The file of named tokens, read at each request.
    pub named_tokens_file: Option<PathBuf>,
    /// Where requests are recorded.
    pub diagnostics: Option<Arc<dyn Diagnostics>>,
}

/// What [`Diagnostics::read`] is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// One page of the journal.
    Journal {
        /// The last `seq` that the caller has.
        after: u64,
    },
    /// The router's ports and the application's account.
    Endpoints,
    /// The delivery status of each notification target.
    Notifications,
}

impl Topic {
    /// `None` if `path` names no topic.
    pub(crate) fn of(path: &str, query: &Query) -> Option<Result<Self, ActError>> {
        let number = |name: &str| {
            query
                .get(name)
                .map_or(Ok(0), |text| text.parse::<u64>())
                .map_err(|_| ActError::Invalid(format!("{name} must be a whole number")))
        };
        Some(match path {
            "/journal" => number("after").map(|after| Self::Journal { after }),
            "/endpoints" => Ok(Self::Endpoints),
            "/notifications" => Ok(Self::Notifications),
            _ => return None,
        })
    }
}
