//! Answers the requests of an authorized `regent proxy`.

use std::sync::Arc;

use hyper::http::request::Parts;
use regent_connlimit::{Eviction, Limiter, Limits};
use regent_core::switchover;
use regent_proxyapi::maintenance::CAPABILITY;
use regent_proxyapi::{CERTIFICATE, LOGIN, REPORT, STORED_PROGRAMS, USER_VARIABLES, WATCH, Watch};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::Handler;
use super::private::not_joined_error;
use crate::auth::Peer;
use crate::slot::MovableSlot;
use crate::{ActError, Action, ProxyBackend};

pub(super) const PATHS: [&str; 6] = [WATCH, REPORT, LOGIN, USER_VARIABLES, STORED_PROGRAMS, CERTIFICATE];
/// The connection limit for all proxies together. There is none per address, because proxies may share one behind NAT.
const CONNECTIONS_MAX: usize = 4096;

pub(crate) struct ProxyHandler {
    backend: Arc<dyn ProxyBackend>,
    connections: Arc<Limiter>,
    stopped: watch::Receiver<bool>,
}

impl ProxyHandler {
    pub(crate) fn new(backend: Arc<dyn ProxyBackend>, stopped: watch::Receiver<bool>) -> Self {
        let connections = Limiter::new(Limits { all: CONNECTIONS_MAX, each: CONNECTIONS_MAX, yields: Eviction::Oldest });
        Self { backend, connections, stopped }
    }

    async fn dispatch(&self, path: &str, body: &[u8], peer: &Peer) -> Result<Value, ActError> {
        Ok(match path {
            WATCH if parse::<Value>(body)?[CAPABILITY] == true => {
                json!(self.backend.watch_full(Watch { address: peer.address, ..parse(body)? }).await?)
            }
            WATCH => json!(self.backend.watch(Watch { address: peer.address, ..parse(body)? }).await?),
            LOGIN => json!(self.backend.verify_login(parse(body)?).await?),
            USER_VARIABLES => json!(self.backend.user_variables().await?),
            STORED_PROGRAMS => json!(self.backend.stored_programs().await?),
            CERTIFICATE => json!(self.backend.issue_certificate(parse(body)?).await?),
            _ => {
                self.backend.record_report(parse(body)?);
                Value::Null
            }
        })
    }
}

impl Handler {
    pub(super) async fn handle_proxy(&self, head: &Parts, path: &str, body: &[u8], peer: &Peer) -> Result<Value, ActError> {
        let proxies = self.proxies.as_ref().ok_or_else(not_joined_error)?;
        if head.extensions.get::<Arc<MovableSlot>>().is_some_and(|slot| !slot.move_to(&proxies.connections)) {
            return Err(ActError::Unavailable(format!("this agent is busy with {CONNECTIONS_MAX} requests of proxies")));
        }
        let mut stopped = proxies.stopped.clone();
        tokio::select! {
            biased;
            result = proxies.dispatch(path, body, peer) => result,
            _ = stopped.wait_for(|stop| *stop) => Err(ActError::Unavailable("this agent is shutting down".to_owned())),
        }
    }

    /// Runs a switchover dry run, and adds to its plan the sessions that each proxy would close. The proxies are asked only if
    /// the dry run succeeds, so that retries of a failing dry run do not disturb sessions.
    pub(super) async fn dry_run_with_proxies(&self, action: Action, options: switchover::Options) -> Result<Value, ActError> {
        let mut plan = self.backend.run_for("", action, options).await?;
        let Some(proxies) = &self.proxies else { return Ok(plan) };
        let surveyed = proxies.backend.survey_for(options).await;
        if plan["keep_sessions"] == true && surveyed.iter().any(|proxy| !proxy.answered || proxy.unmovable > 0) {
            (plan["would_abort"], plan["message"]) = (json!(true), json!("would abort, to keep these sessions"));
        }
        if !surveyed.is_empty() {
            plan["proxies"] = json!(surveyed);
        }
        Ok(plan)
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ActError> {
    serde_json::from_slice(body).map_err(crate::actions::invalid_body)
}
