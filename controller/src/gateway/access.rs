//! Derives a caller's role from Kubernetes RBAC.

use std::collections::BTreeSet;

use futures_util::future::{try_join_all, try_join4};
use hyper::{Method, StatusCode};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};
use regent_access::{Identity, Role};
use serde_json::{Value, json};

use crate::client::call;
use crate::database::kind::Database;
use crate::names::ClusterName;
use crate::rest::problem::Problem;
use crate::rest::upstream::{Kind, Upstream};

const CONCURRENT_ACCESS_REVIEWS: usize = 16;
const READ_PATHS: [&str; 12] = [
    "/cluster",
    "/operations",
    "/backups",
    "/restore",
    "/endpoints",
    "/notifications",
    "/performance",
    "/resources",
    "/logs",
    "/configuration",
    "/parameters",
    "/restart",
];
const WRITE_PATHS: [&str; 7] = ["/switchover", "/operations", "/pause", "/resume", "/backups", "/restore", "/notifications/test"];

/// The caller's role for one database, or for the whole namespace if `name` is empty.
///
/// A role allows nothing beyond the caller's Kubernetes permissions. A caller who gets `Admin` can already read the cluster's
/// token. A caller who gets `Operate` can request or undo the same actions by editing the `Database`.
pub(super) async fn identify(caller: &Upstream, namespace: &str, name: &str) -> Result<Identity, Problem> {
    let secret = ClusterName::parse(name).map(|cluster| cluster.shared()).unwrap_or_default();
    let (user, can_read, can_edit, can_read_token) = try_join4(
        caller.user_name(),
        caller.is_allowed("get", Kind::Database, namespace, name),
        caller.is_allowed("patch", Kind::Database, namespace, name),
        caller.is_allowed("get", Kind::Secret, namespace, &secret),
    )
    .await?;
    let role = match (can_read, can_edit, can_read_token) {
        (true, true, true) => Role::Admin,
        (true, true, false) => Role::Operate,
        (true, false, _) => Role::View,
        (false, ..) => {
            let detail = format!("{user} cannot read databases in the namespace {namespace}");
            return Err(Problem::new(StatusCode::FORBIDDEN, &detail, "ask for the role regent-view there"));
        }
    };
    Ok(Identity { name: user, role })
}

/// The minimum role for a request to an agent. `None` for paths that the console does not need, which are not forwarded.
pub(super) fn required_role(method: &Method, path: &str, take_over: bool) -> Option<Role> {
    match *method {
        Method::GET if READ_PATHS.contains(&path) => Some(Role::to_read(path)),
        Method::POST if WRITE_PATHS.contains(&path) => Some(Role::to_change(path, take_over)),
        _ => None,
    }
}

/// The namespaces in which the caller may list databases. Tenants cannot list namespaces, so each known one is checked.
pub(super) async fn allowed_namespaces(caller: &Upstream, client: &Client, watched: &[String]) -> Result<Value, Problem> {
    let (user, all) = (caller.user_name().await?, caller.is_allowed("list", Kind::Database, "", "").await?);
    let mut known: BTreeSet<String> = watched.iter().cloned().collect();
    if watched.is_empty() {
        let (api, everything) = (Api::<Database>::all(client.clone()), ListParams::default());
        known.extend(call("list databases", api.list_metadata(&everything)).await?.iter().filter_map(|found| found.namespace()));
        known
            .extend(user.strip_prefix("system:serviceaccount:").and_then(|account| account.split(':').next()).map(str::to_owned));
    }
    if all {
        return Ok(json!({ "all": watched.is_empty(), "namespaces": known }));
    }
    let (known, mut allowed) = (Vec::from_iter(known), Vec::new());
    for batch in known.chunks(CONCURRENT_ACCESS_REVIEWS) {
        let verdicts =
            try_join_all(batch.iter().map(|namespace| caller.is_allowed("list", Kind::Database, namespace, ""))).await?;
        allowed.extend(batch.iter().zip(verdicts).filter_map(|(namespace, may)| may.then_some(namespace)));
    }
    Ok(json!({ "all": false, "namespaces": allowed }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_paths_are_forwarded_and_viewers_cannot_write() {
        assert!(WRITE_PATHS.iter().all(|path| required_role(&Method::POST, path, false) > Some(Role::View)));
        assert_eq!(required_role(&Method::GET, "/logs", false), Some(Role::Admin));
        for (method, path) in [(Method::GET, "/logs/"), (Method::POST, "/journal"), (Method::DELETE, "/backups")] {
            assert_eq!(required_role(&method, path, false), None, "{method} {path}");
        }
    }
}
