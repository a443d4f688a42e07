//! Requests to the agents.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use regent_client::{Connection, Method, Request};
use regent_net::DnsCache;
use regent_proxyapi::{LOGIN, Login, Proof, Verifier};
use rustls::ClientConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use zeroize::Zeroizing;

use crate::args::Args;
use crate::route::Route;
use crate::shared::lock;
use crate::tls;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const CACHED_ACCOUNTS_MAX: usize = 10_000;
/// Limits the load that wrong passwords put on the agents.
const CONCURRENT_LOOKUPS: usize = 2;

/// A password, or a key that is derived from one.
pub(crate) type Secret = Zeroizing<Vec<u8>>;

#[derive(Debug, thiserror::Error)]
#[error("this agent does not support proxies: upgrade it")]
pub(crate) struct Unsupported;

pub(crate) struct Agents {
    dns: Arc<DnsCache>,
    ca_file: PathBuf,
    token_file: PathBuf,
    /// Cached password verifiers by account. A stale entry admits no client, because the server checks the login too.
    verifiers: Mutex<HashMap<String, Verifier>>,
    lookup_permits: Semaphore,
}

impl Agents {
    /// Fails if the token or the CA cannot be read.
    pub(crate) fn new(args: &Args, dns: Arc<DnsCache>) -> anyhow::Result<Self> {
        let (ca_file, token_file) = (args.cacert.clone(), args.token_file.clone());
        let agents =
            Self { dns, ca_file, token_file, verifiers: Mutex::default(), lookup_permits: Semaphore::new(CONCURRENT_LOOKUPS) };
        agents.credentials()?;
        Ok(agents)
    }

    /// Reads the CA and the token. Called for each request, so a rotation needs no restart.
    fn credentials(&self) -> anyhow::Result<(Arc<ClientConfig>, String)> {
        let config = tls::agent_config(&tls::read_text(&self.ca_file).context("--cacert")?)
            .with_context(|| self.ca_file.display().to_string())?;
        let text = tls::read_text(&self.token_file).context("--token-file")?;
        let token = text.lines().map(str::trim).find(|line| !line.is_empty());
        Ok((config, token.with_context(|| format!("{} is empty", self.token_file.display()))?.to_owned()))
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        body: &impl Serialize,
        max_wait: Duration,
    ) -> anyhow::Result<T> {
        let ((config, token), body) = (self.credentials()?, serde_json::to_value(body)?);
        let resolved = timeout(REQUEST_TIMEOUT, self.dns.resolve(address)).await.context("cannot resolve the name")??;
        let connecting = Connection::open(&*resolved, Some((config.into(), tls::unchecked_name())));
        let connection = timeout(REQUEST_TIMEOUT, connecting).await.context("cannot connect")?.map_err(add_tls_hint)?;
        let request = Request { method: Method::POST, path, token: Some(&token), body: Some(&body) };
        let reply = timeout(max_wait, connection.send(address, request)).await.context("no reply")??;
        match reply.status.as_u16() {
            200..300 => Ok(reply.json()?),
            401 => bail!("the agent does not know the token in --token-file: copy named_tokens_file to every member"),
            404 | 405 => Err(Unsupported.into()),
            _ => bail!("{}: {}", reply.status, reply.json::<Value>().unwrap_or_default()["error"].as_str().unwrap_or_default()),
        }
    }

    /// Asks the primary's agent, and the others if that fails.
    pub(crate) async fn call_any<T: DeserializeOwned>(
        &self,
        route: &Route,
        path: &str,
        body: &impl Serialize,
        max_wait: Duration,
    ) -> anyhow::Result<T> {
        let others = route.agents.values().filter(|agent| Some(*agent) != route.primary_agent.as_ref());
        let agents: Vec<_> = route.primary_agent.iter().chain(others).collect();
        let mut first_error = None;
        for agent in agents {
            match Box::pin(self.call(agent, path, body, max_wait)).await {
                Ok(reply) => return Ok(reply),
                Err(error) => first_error.get_or_insert(error),
            };
        }
        Err(first_error.unwrap_or_else(|| anyhow!("no agent answers")))
    }

    /// Recovers the password-derived key from a client's login proof, and returns it with the account's verifier. `None` if the
    /// proof does not match.
    pub(crate) async fn recover_key(
        &self,
        route: &Route,
        user: &str,
        proof: Proof,
    ) -> anyhow::Result<Option<(Secret, Verifier)>> {
        let login = Login { user: user.to_owned(), proof };
        let recover = |verifier: Verifier| Some((Secret::new(verifier.recover_key(&login.proof)?), verifier));
        let cached = || lock(&self.verifiers).get(user).cloned().and_then(recover);
        if let Some(found) = cached() {
            return Ok(Some(found));
        }
        let _permit = self.lookup_permits.acquire().await?;
        // Check the cache again: a pool opens many connections at once, and one lookup serves them all.
        if let Some(found) = cached() {
            return Ok(Some(found));
        }
        let Some(verifier) = self.call_any::<Option<Verifier>>(route, LOGIN, &login, REQUEST_TIMEOUT).await? else {
            return Ok(None);
        };
        let mut verifiers = lock(&self.verifiers);
        if verifiers.len() >= CACHED_ACCOUNTS_MAX {
            verifiers.clear();
        }
        verifiers.insert(user.to_owned(), verifier.clone());
        Ok(recover(verifier))
    }
}

/// Adds a hint to a failed TLS handshake, which the HTTP client reports as `ErrorKind::Other`.
fn add_tls_hint(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::Other => anyhow!("{error}. Check that --agent names an API port, and that --cacert is the agents' CA"),
        _ => error.into(),
    }
}
