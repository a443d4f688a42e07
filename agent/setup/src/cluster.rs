//! Reads the cluster's state from the agents, and waits for a member.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use regent_client::{Connection, Request};
use regent_core::message::{Role, ServerStatus};
use regent_core::state::SyncMode;
use regent_core::view::ClusterView;
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use tokio::time::{Instant, sleep, timeout};

use crate::{TLS_DIR, apply, protocol};

pub(crate) const STILL_RUNNING: &str = ". Its services keep running";

/// Asks the members in turn for the cluster's status, and returns the first reply that names a Raft leader.
pub(crate) async fn view(config: &Config) -> anyhow::Result<ClusterView> {
    let mut roots = rustls::RootCertStore::empty();
    for ca in regent_certs::parse_cas(&apply::read(format!("{TLS_DIR}/ca.pem"))?)? {
        roots.add(ca.certificate)?;
    }
    let roots = Arc::new(roots);
    // The token is optional: without it, the status only lacks its messages.
    let tokens = config.token_file.as_ref().and_then(|file| apply::read(file).ok()).unwrap_or_default();
    let request = Request { token: tokens.lines().next().map(str::trim), ..Request::get("/cluster") };
    for member in &config.members {
        let fetch = async {
            let tls = protocol::verified_tls(Arc::clone(&roots), MemberId(member.id))?;
            let connection = Connection::open(&member.api, Some(tls)).await?;
            anyhow::Ok(connection.send(&member.api, request.clone()).await?.json::<ClusterView>()?)
        };
        if let Ok(Ok(view)) = timeout(Duration::from_secs(4), fetch).await
            && view.leader.is_some()
        {
            return Ok(view);
        }
    }
    bail!("no agent reports a Raft leader")
}

/// Polls until `blocker` returns `None`.
pub(crate) async fn wait(
    config: &Config,
    max_wait: Duration,
    blocker: impl Fn(&ClusterView) -> Option<String>,
) -> anyhow::Result<ClusterView> {
    let (started, mut reported, name) = (Instant::now(), Instant::now(), &config.member.name);
    loop {
        let reason = match view(config).await.map(|view| (blocker(&view), view)) {
            Ok((None, view)) => return Ok(view),
            Ok((Some(reason), _)) => reason.replace(char::is_control, " "),
            Err(error) => error.to_string(),
        };
        if started.elapsed() > max_wait {
            bail!(Reason::NotReady.tag(format!(
                "{name} is not ready after {max_wait:?}: {reason}{STILL_RUNNING}: read \
                 `journalctl -u regent-agent -u regent-supervisor`, or repeat this command to wait longer"
            )));
        }
        if reported.elapsed() > Duration::from_secs(10) {
            eprintln!("Waiting for {name}: {reason}");
            reported = Instant::now();
        }
        sleep(Duration::from_millis(300)).await;
    }
}

pub(crate) async fn wait_until_ready(config: &Config, max_wait: Duration) -> anyhow::Result<ClusterView> {
    let id = config.configured_id().context("this member was added by hand: check it with `regentctl list`")?;
    wait(config, max_wait, |view| not_ready_reason(view, id)).await
}

/// Gives two members with power fencing a moment to become ready. The summary shows what is still missing.
pub(crate) async fn wait_for_fencing(config: &Config, ready: ClusterView) -> ClusterView {
    if config.fencing_file.is_none() {
        return ready;
    }
    match wait(config, Duration::from_secs(30), fencing_problem).await {
        Ok(view) => view,
        Err(_) => view(config).await.unwrap_or(ready),
    }
}

fn fencing_problem(view: &ClusterView) -> Option<String> {
    let problem = view.members.iter().find_map(|member| member.warning_of(&[Reason::FencingNotReady, Reason::FenceDeviceFailed]));
    let lacks_vote = || {
        view.members.iter().find(|member| !member.standing.is_empty()).map(|member| format!("{} has no vote yet", member.name))
    };
    problem.cloned().or_else(lacks_vote)
}

fn not_ready_reason(view: &ClusterView, id: MemberId) -> Option<String> {
    let Some(me) = view.members.iter().find(|member| member.id == id) else { return Some("it is not a member".to_owned()) };
    if me.server == ServerStatus::Recloning {
        return Some("it is cloning the data".to_owned());
    }
    let (is_ready, fallback) = match me.role {
        _ if view.members.len() > 2 && !me.standing.is_empty() => {
            (false, "it has no vote yet (if a member is permanently lost, run `regentctl member remove`)")
        }
        Role::Witness => (true, ""),
        Role::Replica if !regent_core::health::Health::of(me, view).has_all_data.is_yes() => (false, "it does not replicate yet"),
        Role::Replica if view.sync.mode == SyncMode::Async => (true, ""),
        Role::Replica => (view.is_synchronous(me), "it is not in the sync set yet"),
        _ if view.primary.is_some_and(|primary| primary != id) => (false, "it does not replicate yet"),
        _ => (me.writable, &*view.status),
    };
    (!is_ready).then(|| if me.why_not.is_empty() { fallback } else { &me.why_not }.to_owned())
}

/// The final message of `regent init` and `regent join`.
pub(crate) fn summary(config: &Config, view: &ClusterView) -> String {
    let databases = view.members.iter().filter(|member| member.role != Role::Witness).count();
    let advice = match (view.members.len(), databases) {
        (_, ..=1) => " The data has only one copy until a replica joins.",
        (2, _) if config.fencing_file.is_some() && fencing_problem(view).is_none() => " Each member can fence the other.",
        (2, _) if config.fencing_file.is_some() => " Power fencing is NOT ready: run `regentctl fencing`.",
        (2, _) => " Automatic failover needs a third member, which may be a witness.",
        _ => "",
    };
    format!("{} of cluster {} is ready.{advice}", config.member.name, config.cluster)
}
