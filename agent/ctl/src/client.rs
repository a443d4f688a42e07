//! Requests to the first member that answers.
//!
//! A read is tried at every address. A change is tried at the next address only if it was certainly not accepted: no connection,
//! or a plain 503. If a change was sent and gets no reply, its outcome is unknown.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use regent_client::{Error, Method, Reply, Request, StatusCode};
use regent_core::replies::ErrorReply;
use regent_core::view::{ClusterView, MemberView};
use rustls::pki_types::ServerName;
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

use crate::args::{Args, Command, Output};
use crate::connection::{Address, Connection};
use crate::failure::Failure;
use crate::terminal;

/// Time for a Raft election with split votes, and for the members' first reports to the new leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Just above the agents' own limit for a configuration change.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(65);
const ELECTION_POLL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(crate) struct Client {
    connection: Connection,
    /// Whether reads require the token. If not, a read works without it, but the agent withholds details such as error messages.
    authenticates_reads: bool,
    /// Whether control characters are removed from replies.
    sanitizes_replies: bool,
    token_use: Arc<TokenUse>,
    /// The addresses whose last request got no reply. They are tried last, so that a lost host delays a command only once.
    silent: Arc<Mutex<BTreeSet<String>>>,
}

/// Token state shared by all clients of one command.
struct TokenUse {
    /// Whether status reads may send the token over plain HTTP. Set by `--token-without-tls`, or if the command sends the token
    /// that way anyway for a request that requires it.
    without_tls: AtomicBool,
    /// `kubectl` could not read the token, so status reads stop trying.
    is_unreadable: AtomicBool,
}

/// Why a request got no reply.
enum RequestFailure {
    /// The member did not receive the request.
    NotSent(String),
    /// The member may have received the request.
    Sent(String),
    /// The client certificate was rejected or the token is unreadable. No request was processed.
    Refused(String),
}

impl Client {
    pub(crate) fn new(connection: Connection, args: &Args) -> Self {
        let without_tls = args.token_without_tls || matches!(args.command, Command::Doctor(_));
        let token_use = Arc::new(TokenUse { without_tls: without_tls.into(), is_unreadable: false.into() });
        Self {
            connection,
            authenticates_reads: false,
            sanitizes_replies: args.output == Output::Table,
            token_use,
            silent: Arc::default(),
        }
    }

    /// A client that keeps control characters, for replies that do not go to the terminal.
    pub(crate) fn verbatim(&self) -> Self {
        Self { sanitizes_replies: false, ..self.clone() }
    }

    /// A client for other members, by their API addresses.
    pub(crate) fn for_members(&self, members: &[&str]) -> Self {
        Self { connection: self.connection.for_members(members), ..self.clone() }
    }

    /// A client for the first database member that answers. It has credentials, and waits long enough for a validation. Secrets
    /// thus never reach a witness, and a host that is powered off delays nothing.
    pub(crate) async fn to_database_member(&self) -> Result<Self, Failure> {
        if let Some(member) = self.first_database_member().await {
            return Ok(member);
        }
        let view = self.cluster().await?;
        let all = self.for_members(&view.members.iter().map(|member| member.api_address.as_str()).collect::<Vec<_>>());
        all.first_database_member().await.ok_or_else(|| Failure::Unreachable("no database member answers".to_owned()))
    }

    /// One client for each given address.
    pub(crate) fn each_member(&self) -> impl Iterator<Item = Self> {
        self.connection.addresses.iter().map(|address| {
            let mut one = self.clone();
            one.connection.addresses = vec![address.clone()];
            one
        })
    }

    async fn first_database_member(&self) -> Option<Self> {
        let probe = async |one: Self| {
            let own = one.own_view().await.ok()?;
            (!own.database_address.is_empty()).then(|| one.authenticated().with_min_timeout(OPERATION_TIMEOUT))
        };
        let replies: FuturesUnordered<_> = self.each_member().map(probe).collect();
        replies.filter_map(std::future::ready).next().await
    }

    /// The member that answers first.
    pub(crate) async fn own_view(&self) -> Result<MemberView, Failure> {
        MemberView::deserialize(&self.get::<Value>("/patroni").await?["regent"])
            .map_err(|error| Failure::Refused(error.to_string()))
    }

    /// With `kubectl`: the agents' password, if this user may read the cluster's Secret.
    pub(crate) async fn admin_password_from_secret(&self) -> Option<String> {
        self.connection.tunnels.as_ref()?.secret_value("admin").await.ok()?.lines().next().map(str::to_owned)
    }

    /// Posts `body` to the first member, and then relays between `local` and that connection until one of them closes.
    pub(crate) async fn tunnel(&self, path: &'static str, body: &Value, mut local: UnixStream) -> Result<(), Failure> {
        let _closed = tokio::io::copy_bidirectional(&mut local, &mut self.upgrade(path, body).await?).await;
        Ok(())
    }

    /// Posts `body` to the first member, which turns the connection into a byte stream. The path names the protocol.
    pub(crate) async fn upgrade(
        &self,
        path: &'static str,
        body: &Value,
    ) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<>, Failure> {
        let address =
            self.connection.addresses.first().ok_or_else(|| Failure::Usage("the member has no API address".to_owned()))?;
        let unreachable = |reason: String| Failure::Unreachable(format!("{}: {reason}", address.authority));
        let request =
            Request { method: Method::POST, path, token: self.tokens().await?.first().map(String::as_str), body: Some(body) };
        let upgrade = self.open(address).await.map_err(unreachable)?.upgrade(&address.authority, request, &path[1..]);
        let reply = timeout(self.connection.timeout, upgrade).await.map_err(|_| unreachable("no answer".to_owned()))?;
        match reply.map_err(|error| unreachable(error.to_string()))? {
            Ok(remote) => Ok(remote),
            Err(refusal) => check_status(refusal.status, refusal.json().unwrap_or_default())
                .and_then(|_| Err(unreachable("it has not opened a stream".to_owned()))),
        }
    }

    /// Refuses to change the password of an account that a `Database` resource manages, because its Secrets would become stale.
    pub(crate) async fn refuse_managed_account(&self, account: &str) -> Result<(), Failure> {
        let Some(tunnels) = &self.connection.tunnels else { return Ok(()) };
        if !account.starts_with("app") || !tunnels.has_database_resource().await {
            return Ok(());
        }
        let name = &tunnels.cluster;
        Err(Failure::Refused(format!(
            "{name} is a Database, whose Secrets have its passwords: kubectl annotate database {name} regent.dev/new-passwords=24h --overwrite"
        )))
    }

    /// A client for slow requests, which get their reply only on completion.
    pub(crate) fn with_min_timeout(&self, minimum: Duration) -> Self {
        let mut connection = self.connection.clone();
        connection.timeout = connection.timeout.max(minimum);
        Self { connection, ..self.clone() }
    }

    /// A client for reads that need credentials.
    pub(crate) fn authenticated(&self) -> Self {
        Self { authenticates_reads: true, ..self.clone() }
    }

    /// A client that acts for the holder of `token`, without this process's own credentials.
    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self { connection: self.connection.with_token(token), ..self.authenticated() }
    }

    /// Sends one request to one member, and returns its reply with any status.
    pub(crate) async fn forward(
        &self,
        member: &str,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value), Failure> {
        let target = self.for_members(&[member]);
        let address =
            target.connection.addresses.first().ok_or_else(|| Failure::Usage(format!("'{member}' is not an API address")))?;
        target.send_with_tokens(address, method, path, body).await.and_then(decode).map_err(|failure| match failure {
            RequestFailure::Sent(reason) if body.is_some() => {
                Failure::OutcomeUnknown(format!("{member}: {reason}: the outcome is unknown"))
            }
            RequestFailure::Sent(reason) | RequestFailure::NotSent(reason) => Failure::Unreachable(format!("{member}: {reason}")),
            RequestFailure::Refused(reason) => Failure::Denied(reason),
        })
    }

    /// The `host:port` of each member that this client was given.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.connection.addresses.iter().map(|address| address.authority.clone()).collect()
    }

    /// Whether requests go through `kubectl`.
    pub(crate) fn is_tunneled(&self) -> bool {
        self.connection.tunnels.is_some()
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.connection.timeout
    }

    /// Reads from one member, and returns its reply with any status and body.
    pub(crate) async fn get_raw(&self, member: &str, path: &str) -> Result<Reply, Failure> {
        // An address that the user gave keeps its scheme.
        let given = self.connection.addresses.iter().find(|address| address.authority == member);
        let target = self.for_members(&[member]);
        let address = given.or_else(|| target.connection.addresses.first());
        let address = address.ok_or_else(|| Failure::Usage(format!("'{member}' is not an API address")))?;
        target.send_with_tokens(address, &Method::GET, path, None).await.map_err(|failure| match failure {
            RequestFailure::Sent(reason) | RequestFailure::NotSent(reason) => Failure::Unreachable(reason),
            RequestFailure::Refused(reason) => Failure::Denied(reason),
        })
    }

    /// `GET /cluster`. It prefers a view with a Raft leader, because the first member to answer may be the only partitioned one.
    pub(crate) async fn cluster(&self) -> Result<ClusterView, Failure> {
        let view: ClusterView = self.get("/cluster").await?;
        if view.leader.is_some() || self.connection.addresses.len() == 1 {
            return Ok(view);
        }
        let ask = async |member: Self| member.get::<ClusterView>("/cluster").await.ok();
        let views: FuturesUnordered<_> = self.each_member().map(ask).collect();
        let is_current = |other: &ClusterView| other.leader.is_some() && other.cluster_id == view.cluster_id;
        let current = views.filter_map(|other| std::future::ready(other.filter(is_current))).next().await;
        Ok(current.unwrap_or(view))
    }

    /// Like [`Self::cluster`], but waits up to [`ELECTION_TIMEOUT`] until every member has a status. During a Raft election, even
    /// healthy members have none. Use it for a decision that depends on all members.
    pub(crate) async fn cluster_after_election(&self) -> Result<ClusterView, Failure> {
        let (deadline, notice) = (Instant::now() + ELECTION_TIMEOUT, std::sync::Once::new());
        loop {
            let view = self.cluster().await?;
            if view.members.iter().all(has_status) || Instant::now() >= deadline {
                return Ok(view);
            }
            notice.call_once(|| crate::terminal::note("regentctl: waiting for the agents to elect a Raft leader"));
            sleep(ELECTION_POLL).await;
        }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let value = self.request(Method::GET, path, None).await?;
        serde_json::from_value(value).map_err(|error| {
            Failure::Refused(format!("cannot parse the response to {path}: {error}: use the same version as the agent"))
        })
    }

    pub(crate) async fn send_change(&self, method: Method, path: &str, body: &Value) -> Result<Value, Failure> {
        self.request(method, path, Some(body)).await
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, Failure> {
        let (mut failures, mut addresses) = (Vec::new(), Vec::from_iter(&self.connection.addresses));
        addresses.sort_by_cached_key(|address| self.silent().contains(&address.authority));
        for address in addresses {
            let reply = self.send_with_tokens(address, &method, path, body).await.and_then(decode);
            match reply {
                Ok(_) => self.silent().remove(&address.authority),
                Err(_) => self.silent().insert(address.authority.clone()),
            };
            match reply {
                Ok((StatusCode::SERVICE_UNAVAILABLE, value)) => {
                    failures.push(format!("{}: {}", address.authority, error_message(&value, StatusCode::SERVICE_UNAVAILABLE)));
                }
                Ok((status, value)) => return check_status(status, value),
                Err(RequestFailure::Sent(reason)) if body.is_some() => {
                    let reason =
                        format!("{}: {reason}: outcome unknown, run 'regentctl list' before you retry", address.authority);
                    return Err(Failure::OutcomeUnknown(reason));
                }
                Err(RequestFailure::Refused(reason)) => return Err(Failure::Denied(format!("{}: {reason}", address.authority))),
                Err(RequestFailure::NotSent(reason) | RequestFailure::Sent(reason)) => {
                    failures.push(format!("{}: {reason}", address.authority))
                }
            }
        }
        let hint = "check that an agent runs there, or name another member with --address host:port";
        Err(Failure::Unreachable(format!("no member could answer: {}: {hint}", failures.join("; "))))
    }

    fn silent(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.silent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tries each token in turn. This is safe, because a change whose token was refused was not applied.
    async fn send_with_tokens(
        &self,
        address: &Address,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Reply, RequestFailure> {
        let tokens = self.tokens_for(address, body.is_some() || self.authenticates_reads).await;
        let mut tokens = tokens.map_err(|reason| RequestFailure::Refused(reason.to_string()))?.iter();
        let mut result = self.send(address, method, path, body, tokens.next()).await;
        for token in tokens {
            if !result.as_ref().is_ok_and(Reply::lacks_credentials) {
                break;
            }
            result = self.send(address, method, path, body, Some(token)).await;
        }
        let mut reply = result?;
        if self.sanitizes_replies
            && let Ok(value) = reply.json()
        {
            reply.body = terminal::clean_reply(value).to_string().into();
        }
        Ok(reply)
    }

    async fn tokens(&self) -> Result<&[String], Failure> {
        match &self.connection.tunnels {
            Some(tunnels) if self.connection.tokens.is_empty() => tunnels.tokens().await,
            _ => Ok(&self.connection.tokens),
        }
    }

    /// The tokens to try at `address`. Unless `is_required`, a token only adds details to a status. The list is then empty if the
    /// token is unreadable or could be intercepted (but see [`TokenUse::without_tls`]).
    async fn tokens_for(&self, address: &Address, is_required: bool) -> Result<&[String], Failure> {
        let TokenUse { without_tls, is_unreadable } = &*self.token_use;
        let is_exposed = !self.is_tunneled() && !address.is_confidential();
        if is_required {
            without_tls.fetch_or(is_exposed, Ordering::Relaxed);
            return self.tokens().await;
        }
        if is_unreadable.load(Ordering::Relaxed) || (is_exposed && !without_tls.load(Ordering::Relaxed)) {
            return Ok(&[]);
        }
        Ok(self.tokens().await.inspect_err(|_| is_unreadable.store(true, Ordering::Relaxed)).unwrap_or_default())
    }

    async fn send(
        &self,
        address: &Address,
        method: &Method,
        path: &str,
        body: Option<&Value>,
        token: Option<&String>,
    ) -> Result<Reply, RequestFailure> {
        let max_wait = self.connection.timeout;
        let stream = self.open(address).await.map_err(RequestFailure::NotSent)?;
        let request = Request { method: method.clone(), path, token: token.map(String::as_str), body };
        let sent = timeout(max_wait, stream.send(&address.authority, request)).await;
        sent.map_err(|_| RequestFailure::Sent(format!("no answer within {max_wait:?}")))?.map_err(|error| classify_error(&error))
    }

    async fn open(&self, address: &Address) -> Result<regent_client::Connection, String> {
        let max_wait = self.connection.timeout;
        let endpoint = match &self.connection.tunnels {
            // Open the tunnel without a timeout, because `kubectl` may have to log in first.
            Some(tunnels) => tunnels.local_address(address.pod()).await?,
            None => address.authority.clone(),
        };
        timeout(max_wait, self.connect(address, &endpoint)).await.map_err(|_| format!("no connection within {max_wait:?}"))?
    }

    async fn connect(&self, address: &Address, endpoint: &str) -> Result<regent_client::Connection, String> {
        let mut tls = None;
        if let Some(config) = self.connection.tls.clone().filter(|_| address.tls) {
            let name = self.connection.server_name.clone().unwrap_or_else(|| address.host().to_owned());
            let name = ServerName::try_from(name.clone()).map_err(|_| format!("'{name}' is not a valid TLS server name"))?;
            tls = Some((config.into(), name));
        }
        regent_client::Connection::open(endpoint, tls).await.map_err(|error| error.to_string())
    }
}

/// Whether the Raft leader has a report of this member, or has declared it unreachable. Always true for an external primary,
/// which has no agent to wait for.
fn has_status(member: &MemberView) -> bool {
    member.age_ms.is_some() || !member.why_not.is_empty() || member.id.is_source()
}

fn decode(reply: Reply) -> Result<(StatusCode, Value), RequestFailure> {
    let value =
        reply.json().map_err(|_| RequestFailure::Sent("the response is not JSON: is this a Regent API port?".to_owned()))?;
    Ok((reply.status, value))
}

fn classify_error(error: &Error) -> RequestFailure {
    match error {
        Error::Invalid => RequestFailure::NotSent(error.to_string()),
        Error::CertificateRefused(_) => RequestFailure::Refused(format!(
            "{error}: pass --cert and --key of a pair that the cluster's CA signed and that is valid now"
        )),
        Error::Broken(_) => RequestFailure::Sent(format!("{error}: is this a Regent API port?")),
    }
}

pub(crate) fn check_status(status: StatusCode, value: Value) -> Result<Value, Failure> {
    let reason = || error_message(&value, status);
    match status.as_u16() {
        200..=299 => Ok(value),
        401 | 403 => Err(Failure::Denied(reason())),
        409 if ErrorReply::deserialize(&value).is_ok_and(|reply| reply.retry) => Err(Failure::NotReady(reason())),
        504 => Err(Failure::OutcomeUnknown(reason())),
        _ => Err(Failure::Refused(reason())),
    }
}

fn error_message(value: &Value, status: StatusCode) -> String {
    ErrorReply::deserialize(value).map_or_else(|_| format!("HTTP {status}"), |reply| reply.error)
}
