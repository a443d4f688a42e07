//! Patroni-compatible JSON, extended with Regent's own fields.

use regent_core::health::{Health, json_with_health};
use regent_core::message::{Role, ServerStatus};
use regent_core::serving::Serving;
use regent_core::state::HistoryEntry;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, MemberId};
use serde_json::{Value, json};

use crate::backend::ServerFacts;
use crate::health::is_primary;

/// The JSON of `/patroni` and of every health path; Regent's own fields are under `regent`.
pub(crate) fn member_json(member: &MemberView, cluster: &ClusterView, facts: &ServerFacts) -> Value {
    let primary = is_primary(member, cluster);
    let mut body = json!({
        "state": state(member.server),
        "role": if primary { "primary" } else { "replica" },
        "cluster_unlocked": cluster.primary.is_none(),
        "patroni": { "version": env!("CARGO_PKG_VERSION"), "scope": cluster.name, "name": member.name },
        "regent": member,
    });
    body["regent"]["health"] = json!(Health::of(member, cluster));
    let fields = body.as_object_mut().expect("made as an object above");
    let mut set = |name: &str, value: Value| {
        if !value.is_null() {
            fields.insert(name.to_owned(), value);
        }
    };
    set("server_version", json!(facts.version));
    set("database_system_identifier", json!(facts.system_id));
    set("timeline", json!(timeline(member, cluster)));
    set("xlog", xlog(member, cluster, primary));
    if cluster.paused {
        set("pause", json!(true));
    }
    if member.is_current_replica(cluster.epoch) {
        set("replication_state", json!("streaming"));
        if cluster.is_synchronous(member) {
            set("sync_standby", json!(true));
            set("quorum_standby", json!(true));
        }
    }
    if primary {
        let replicas = cluster.members.iter().filter(|other| other.id != member.id && other.is_current_replica(cluster.epoch));
        set("replication", replicas.map(|replica| replication(replica, cluster)).collect());
    }
    body
}

/// The JSON of `/cluster`: `view` plus `serving` and Patroni's `scope` and `pause`. Each member also gets Patroni's `state`,
/// `api_url`, `host`, `port` and `timeline`. Two fields differ from Patroni's: `role` is `primary` instead of `leader`, and an
/// unknown `lag` is null.
fn cluster_json(view: &ClusterView) -> Value {
    let mut body = json_with_health(view);
    body["serving"] = json!(Serving::of(view));
    body["scope"] = json!(view.name);
    if view.paused {
        body["pause"] = json!(true);
    }
    for (member, fields) in view.members.iter().zip(body["members"].as_array_mut().into_iter().flatten()) {
        let (host, port) = host_port(&member.database_address);
        // Patroni's clients, and the controllers of older releases, take `streaming` to mean that a replica has all data.
        fields["state"] = json!(if member.is_current_replica(view.epoch) { "streaming" } else { state(member.server) });
        fields["api_url"] = json!(format!("http://{}/patroni", member.api_address));
        fields["host"] = json!(host);
        fields["port"] = json!(port);
        if let Some(timeline) = timeline(member, view) {
            fields["timeline"] = json!(timeline);
        }
    }
    body
}

/// The reply of `/cluster`. The history is serialized directly, because a `Value` takes ten times the memory of its text.
pub(crate) fn cluster_with_history(mut view: ClusterView) -> impl serde::Serialize {
    #[derive(serde::Serialize)]
    struct ClusterWithHistory {
        #[serde(flatten)]
        status: Value,
        history: Vec<HistoryEntry>,
    }
    let history = std::mem::take(&mut view.history);
    let mut status = cluster_json(&view);
    status.as_object_mut().map(|fields| fields.remove("history"));
    ClusterWithHistory { status, history }
}

/// The member that `text` names: its name, `m7`, or 7.
pub(crate) fn find_member(view: &ClusterView, text: &str) -> Option<MemberId> {
    let by_name = view.members.iter().find(|member| member.name == text);
    let by_id = || {
        let id = MemberId(text.strip_prefix('m').unwrap_or(text).parse().ok()?);
        view.members.iter().find(|member| member.id == id)
    };
    by_name.or_else(by_id).map(|member| member.id)
}

fn replication(replica: &MemberView, cluster: &ClusterView) -> Value {
    json!({
        "application_name": replica.name,
        "client_addr": host_port(&replica.database_address).0,
        "state": "streaming",
        "sync_state": if cluster.is_synchronous(replica) { "quorum" } else { "async" },
        "sync_priority": u8::from(cluster.is_synchronous(replica)),
    })
}

fn xlog(member: &MemberView, cluster: &ClusterView, primary: bool) -> Value {
    match (cluster.engine, member.position_amount) {
        (Some(EngineKind::Postgres), Some(location)) if primary => json!({ "location": location }),
        (Some(EngineKind::Postgres), Some(location)) if member.role != Role::Witness => json!({ "received_location": location }),
        _ => Value::Null,
    }
}

/// PostgreSQL's timeline: the part of the position before the colon.
fn timeline(member: &MemberView, cluster: &ClusterView) -> Option<u32> {
    let position = member.position.as_deref().filter(|_| cluster.engine == Some(EngineKind::Postgres))?;
    position.split_once(':')?.0.parse().ok()
}

/// Patroni's name for the state of a server.
fn state(server: ServerStatus) -> &'static str {
    match server {
        ServerStatus::Unknown => "unknown",
        ServerStatus::Stopped | ServerStatus::Witness => "stopped",
        ServerStatus::Starting => "starting",
        ServerStatus::Running => "running",
        ServerStatus::Unhealthy => "crashed",
        ServerStatus::Recloning => "creating replica",
    }
}

fn host_port(address: &str) -> (&str, Option<u16>) {
    match address.rsplit_once(':') {
        Some((host, port)) => (host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()),
        None => (address, None),
    }
}
