//! The join service: a transient systemd unit that hands out certificates and passwords until the token expires.
//!
//! It is not part of the agent, which must not read the CA's key.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use regent_certs::{Holder, PeerName};
use regent_connlimit::{Eviction, Limiter, Limits, Slot};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::config_text::{self, Peer};
use crate::plan::{self, File, Readers};
use crate::protocol::{self, Call, Candidate, Description, Grant, Hello, Request};
use crate::token::{self, RENEW_HINT, Token};
use crate::{CA_DIR, CONFIG, CTL_CONFIG, ETC, apply, cluster, host};

const UNIT: &str = "regent-join.service";
const MAX_CONNECTIONS: usize = 64;
/// How long other hosts wait for a host that has been given an ID, but has not started its agent.
const ID_RESERVATION_TIMEOUT: Duration = Duration::from_secs(60);

// `start` passes these arguments to the service.
#[derive(clap::Args)]
pub struct Args {
    listen: SocketAddr,
    secret_sha256: String,
    expires: Timestamp,
}

/// Starts the service with a new token, which replaces the previous one.
pub(crate) async fn start(listen: SocketAddr, lifetime: Duration) -> anyhow::Result<Token> {
    let pin = token::sha256(&regent_certs::parse_cas(&apply::read(format!("{CA_DIR}/ca.pem"))?)?[0].certificate);
    if host::has_unit(UNIT) {
        host::run("systemctl", &["stop", UNIT])?;
    }
    host::listen(listen.ip(), listen.port())?;
    let expires = Timestamp::from_second(Timestamp::now().as_second() + 1)? + lifetime;
    let token = Token { secret: token::random_secret(), expires, pin };
    let unit = [
        &format!("--unit={UNIT}"),
        "--description=Regent: join service",
        "--collect",
        // A file that the configuration names may be readable only by the agent's user.
        "--property=CapabilityBoundingSet=CAP_CHOWN CAP_DAC_READ_SEARCH",
        "--property=SupplementaryGroups=regent regent-archive",
        "--property=NoNewPrivileges=yes",
        "--property=ProtectSystem=strict",
        "--property=ProtectHome=yes",
        &format!("--property=ReadWritePaths={CA_DIR} {ETC}"),
    ];
    let command = ["/usr/bin/regent", "join-service", &listen.to_string(), &token::sha256(&token.secret), &expires.to_string()];
    host::run("systemd-run", &[&unit[..], &command].concat())?;
    let is_up = protocol::closed_ports(&[listen.to_string()]).await.is_empty();
    ensure!(is_up, "the join service does not answer on {listen}: read `journalctl -u {UNIT}`");
    Ok(token)
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::block_on(async {
        let name =
            PeerName { cluster: Config::load_unmerged(Path::new(CONFIG))?.cluster, holder: Holder::Member(protocol::SERVICE_ID) };
        let issued = regent_certs::issue(&Path::new(CA_DIR).join("ca.pem"), &Path::new(CA_DIR).join("ca.key"), &name)?;
        let tls = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(issued.chain, issued.key)?;
        let (acceptor, listener) = (TlsAcceptor::from(Arc::new(tls)), TcpListener::bind(args.listen).await?);
        let serving = accept(args, &acceptor, &listener);
        let _expired = timeout(Timestamp::now().duration_until(args.expires).try_into()?, serving).await;
        Ok(())
    })
}

/// Accepts and serves connections. A connection can be evicted until it has presented the token, so unauthenticated peers cannot
/// keep a host from joining.
async fn accept(args: &Args, acceptor: &TlsAcceptor, listener: &TcpListener) {
    let limiter = Limiter::new(Limits { all: MAX_CONNECTIONS, each: MAX_CONNECTIONS, yields: Eviction::Oldest });
    let connections = stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    // Allow twice the limit, because evicted connections may not have closed yet.
    let serving = connections.for_each_concurrent(2 * MAX_CONNECTIONS, async |accepted| {
        let Ok((stream, client)) = accepted else { return };
        let Some(slot) = limiter.acquire(client.ip()) else { return };
        // Ignore errors here, because the joining host reports a broken connection.
        tokio::select! {
            () = slot.evicted() => {}
            _result = timeout(protocol::EXCHANGE_TIMEOUT, serve(args, acceptor, stream, &slot)) => {}
        }
    });
    serving.await;
}

async fn serve(args: &Args, acceptor: &TlsAcceptor, stream: TcpStream, slot: &Slot) -> anyhow::Result<()> {
    let client = stream.peer_addr()?.ip();
    let mut stream = timeout(protocol::CONNECT_TIMEOUT, acceptor.accept(stream)).await??;
    let request = timeout(protocol::CONNECT_TIMEOUT, protocol::receive(&mut stream, 4096)).await??;
    let reply = handle(args, request, slot).await.map_err(|error| format!("{error:#}"));
    protocol::send(&mut stream, &reply.inspect_err(|error| eprintln!("Refused {client}: {error}"))).await
}

async fn handle(args: &Args, request: Request, slot: &Slot) -> anyhow::Result<Value> {
    let Request::Call { secret, call } = request else {
        return Ok(json!(Hello { version: protocol::VERSION.to_owned(), ca: apply::read(format!("{CA_DIR}/ca.pem"))? }));
    };
    // No constant-time comparison is needed: the time to compare hashes reveals nothing about the secret.
    let is_valid = token::sha256(secret) == args.secret_sha256 && Timestamp::now() < args.expires;
    ensure!(is_valid, Reason::AccessDenied.tag(format!("the join token is wrong, or a newer one has replaced it: {RENEW_HINT}")));
    ensure!(slot.try_set_active(), Reason::Unavailable.tag("the join service has too many connections: try again"));
    let config = Config::load_unmerged(Path::new(CONFIG))?;
    // Wait instead of failing, because the Raft leader moves when the third member joins.
    let view = cluster::wait(&config, protocol::EXCHANGE_TIMEOUT / 2, |view| {
        server_version(view).is_none().then(|| view.status.clone())
    });
    let view = view.await.ok().with_context(|| Reason::Unavailable.tag("the cluster has no primary: see `regentctl list`"))?;
    Ok(match call {
        Call::FencingFile => json!(config.fencing_file.as_ref().map(apply::read).transpose()?),
        Call::Describe => json!(describe(&view).await?),
        Call::Probe(candidate) => {
            let new = Peer::new(view.next_id, candidate.address, candidate.witness, &config);
            let addresses: Vec<String> =
                [new.peer, new.api, new.database].into_iter().filter(|address| !address.is_empty()).collect();
            protocol::require_reachable(&args.listen.ip().to_string(), &addresses).await?;
            Value::Null
        }
        Call::Admit(candidate) => json!(admit(&config, &view, candidate)?),
    })
}

fn server_version(view: &ClusterView) -> Option<String> {
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary)?;
    (!primary.version.is_empty()).then(|| primary.version.clone())
}

fn members(view: &ClusterView) -> Vec<Peer> {
    let peer = |member: &MemberView| Peer {
        id: member.id,
        name: member.name.clone(),
        peer: member.peer_address.clone(),
        api: member.api_address.clone(),
        database: member.database_address.clone(),
    };
    view.members.iter().filter(|member| member.standing != "leaving" && !member.id.is_source()).map(peer).collect()
}

async fn describe(view: &ClusterView) -> anyhow::Result<Description> {
    let mut endpoints = Vec::new();
    for member in &view.members {
        endpoints.extend([member.peer_address.clone(), member.api_address.clone()]);
        endpoints.extend((member.writable || member.in_sync_set).then(|| member.database_address.clone()));
    }
    let closed = protocol::closed_ports(&endpoints).await;
    endpoints.retain(|endpoint| !closed.contains(endpoint));
    let server_version = server_version(view).unwrap_or_default();
    let (config, members) = (apply::read(CONFIG)?, members(view));
    let parameter_paths = crate::parameter_paths::select(Config::load(Path::new(CONFIG))?.parameters());
    Ok(Description { config, server_version, members, next_id: view.next_id, endpoints, parameter_paths })
}

/// Gives the candidate a member ID, a certificate and the shared files. Returns `None` while another host is joining. This
/// function is not `async`, so that two admissions never interleave.
fn admit(config: &Config, view: &ClusterView, candidate: Candidate) -> anyhow::Result<Option<Grant>> {
    let Some(id) = next_id(view.next_id, last_issued()) else { return Ok(None) };
    let (text, others) = (apply::read(CONFIG)?, members(view));
    let mut files = apply::shared_files(&text, candidate.witness)?;
    // Add the new member to this host's configuration. If this host listed only itself, it would bootstrap a new cluster after
    // losing its disk.
    let all = plan::with_member(&others, Peer::new(id, candidate.address, candidate.witness, config));
    apply::write(&File::new(CONFIG, Readers::AgentAndArchiver, config_text::with_members(&text, &all)?))?;
    if let Ok(ctl) = apply::read(CTL_CONFIG) {
        apply::write(&File::new(CTL_CONFIG, Readers::Agent, config_text::with_addresses(&ctl, &all)))?;
    }
    regent_certs::create(Path::new(CA_DIR), &config.cluster, &[(id.0, candidate.address.to_string())])?;
    files.extend(apply::certificates(id)?);
    eprintln!("Issued the certificate of {id} to {}", candidate.address);
    Ok(Some(Grant { id, members: others, files }))
}

/// The highest ID that has a certificate, and that certificate's age.
fn last_issued() -> Option<(MemberId, Duration)> {
    let inspect = |path: &Path| {
        let id = path.file_stem()?.to_str()?.strip_prefix('m')?.parse().ok()?;
        Some((MemberId(id), path.metadata().ok()?.modified().ok()?.elapsed().unwrap_or(ID_RESERVATION_TIMEOUT)))
    };
    host::glob_paths(&format!("{CA_DIR}/m*.pem")).filter_map(|path| inspect(&path)).max()
}

/// The member ID for a joining host, or `None` while the last issued ID is still reserved for another host. The cluster admits
/// IDs only in ascending order, so hosts join one at a time. No ID is issued twice.
fn next_id(cluster_next: MemberId, last_issued: Option<(MemberId, Duration)>) -> Option<MemberId> {
    match last_issued {
        Some((pending, age)) if pending >= cluster_next => (age >= ID_RESERVATION_TIMEOUT).then_some(MemberId(pending.0 + 1)),
        _ => Some(cluster_next),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_join_one_at_a_time_and_an_abandoned_id_is_skipped() {
        let next = |issued, age| next_id(MemberId(3), Some((MemberId(issued), age))).map(|id| id.0);
        assert_eq!([next(2, Duration::ZERO), next(3, Duration::ZERO), next(3, ID_RESERVATION_TIMEOUT)], [Some(3), None, Some(4)]);
    }

    #[test]
    fn idle_connections_do_not_delay_a_joining_host() {
        let test = async {
            let directory = tempfile::tempdir()?;
            let [ca, key] = ["ca.pem", "ca.key"].map(|file| directory.path().join(file));
            regent_certs::create(directory.path(), "shop", &[])?;
            let name = PeerName { cluster: "shop".to_owned(), holder: Holder::Member(protocol::SERVICE_ID) };
            let issued = regent_certs::issue(&ca, &key, &name)?;
            let tls = rustls::ServerConfig::builder().with_no_client_auth().with_single_cert(issued.chain, issued.key)?;
            let (acceptor, listener) = (TlsAcceptor::from(Arc::new(tls)), TcpListener::bind("127.0.0.1:0").await?);
            let args = Args { listen: listener.local_addr()?, secret_sha256: String::new(), expires: Timestamp::MAX };
            let mut roots = rustls::RootCertStore::empty();
            roots.add(regent_certs::parse_cas(&apply::read(ca)?)?.remove(0).certificate)?;
            let (connector, name) = protocol::verified_tls(roots.into(), protocol::SERVICE_ID)?;
            let clients = async {
                let mut idle = Vec::new();
                for _ in 0..5 * MAX_CONNECTIONS {
                    idle.push(TcpStream::connect(args.listen).await?);
                }
                let mut stream = connector.connect(name, TcpStream::connect(args.listen).await?).await?;
                protocol::send(&mut stream, &Request::Call { secret: "wrong".to_owned(), call: Call::Describe }).await?;
                protocol::receive::<Result<Value, String>>(&mut stream, 4096).await
            };
            // Waiting for the idle connections would take five connect timeouts, so a reply within four proves eviction.
            tokio::select! {
                () = accept(&args, &acceptor, &listener) => unreachable!("the service never stops"),
                reply = timeout(4 * protocol::CONNECT_TIMEOUT, clients) => assert!(reply??.is_err_and(|error| Reason::AccessDenied.is_in(&error))),
            }
            Ok(())
        };
        crate::block_on(test).unwrap();
    }
}
