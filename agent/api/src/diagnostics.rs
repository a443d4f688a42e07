//! The interface through which the API reads diagnostic data for authenticated callers, and records requests in the journal.

use async_trait::async_trait;
use regent_journal::Request;
use serde_json::Value;

use crate::ActError;
use crate::query::Query;

/// The agent's journal and other private data.
#[regent_compat::released_names]
#[async_trait]
pub trait Diagnostics: Send + Sync {
    /// Adds a request to the journal, by default at the present time. It must not block.
    #[released_as(record)]
    fn record_request(&self, request: Request, at_ms: Option<u64>);

    /// Answers a caller who has the role that the topic needs.
    async fn read(&self, topic: Topic) -> Result<Value, ActError>;

    /// Sends a message to every notification target, and returns each result.
    async fn test_notifications(&self, actor: &str) -> Result<Value, ActError>;

    /// The default lets implementations written for an earlier release compile.
    fn operations(&self) -> Option<std::sync::Arc<dyn crate::Operations>> {
        None
    }
}

/// The data that [`Diagnostics::read`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// One page of the journal.
    Journal {
        /// Return only entries after this sequence number.
        after: u64,
    },
    /// The router's ports and the application's account.
    Endpoints,
    /// The database's address rules, and the routers and proxies that could bypass them.
    AddressRules,
    /// The delivery status of each notification target.
    Notifications,
    /// Sampled sessions and statements.
    Performance {
        /// How far to look back, or 0 for the default.
        window_s: u64,
    },
    /// The end of the agent's log.
    AgentLog,
    /// The end of the database server's log.
    ServerLog,
    /// The database server's CPU and memory use.
    Resources,
}

impl Topic {
    /// `None` if `path` names no topic.
    pub(crate) fn from_path(path: &str, query: &Query) -> Option<Result<Self, ActError>> {
        let number = |name: &str| {
            query
                .get(name)
                .map_or(Ok(0), |text| text.parse::<u64>())
                .map_err(|_| ActError::Invalid(format!("{name} must be a whole number")))
        };
        Some(match path {
            "/journal" => number("after").map(|after| Self::Journal { after }),
            "/endpoints" => Ok(Self::Endpoints),
            "/address-rules" => Ok(Self::AddressRules),
            "/notifications" => Ok(Self::Notifications),
            "/performance" => number("window_s").map(|window_s| Self::Performance { window_s }),
            "/logs" => match query.get("source").map(String::as_str) {
                None | Some("agent") => Ok(Self::AgentLog),
                Some("server") => Ok(Self::ServerLog),
                Some(_) => Err(ActError::Invalid("source must be agent or server".to_owned())),
            },
            "/resources" => Ok(Self::Resources),
            _ => return None,
        })
    }
}
