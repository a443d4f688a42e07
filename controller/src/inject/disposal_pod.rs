//! The pod that deletes expired backups with `regent dispose`. It has a member's repository access, but no data or encryption key.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::agent::INSTALL;
use super::sidecars::{ARCHIVE, RepoAccess};
use super::snapshot::COPIED_POD_FIELDS;
use super::{backup, escape_added};

/// The repository's URL and the pod spec, still without the `--older-than` argument. `None` if `member` takes no backups.
pub(crate) fn disposal_pod_spec(member: &Pod, cluster: &str, cluster_id: &str) -> Option<(String, Value)> {
    let spec = json!(member.spec);
    let named = |list: &str, name: &str| spec[list].as_array()?.iter().find(|one| one["name"] == name).cloned();
    let (archiver, install) = (named("initContainers", ARCHIVE)?, named("initContainers", INSTALL)?);
    let repository = backup::BackupRepository { key_secret: None, ..backup::parse(member.annotations()).ok()?.policy?.repo };
    let RepoAccess { mounts, mut volumes, options_path: options, .. } = RepoAccess::of(&repository, "backup");
    volumes.extend(named("volumes", backup::VOLUME).filter(|_| repository.is_directory()));
    let url = format!("{}/{}", repository.url.trim_end_matches('/'), member.namespace()?);
    let mut command = vec!["/regent", "dispose", "--store", &url, "--cluster", cluster, "--cluster-id", cluster_id];
    // Also delete the incremental backups that depend on an expired full backup. After a Database is deleted, they would
    // otherwise prevent the deletion of that full backup.
    command.push("--with-dependents");
    command.extend(options.iter().flat_map(|options| ["--store-options", options]));
    let mut pod = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "containers": [{
            "name": "dispose",
            "image": install["image"],
            "imagePullPolicy": install["imagePullPolicy"],
            "command": command,
            "securityContext": archiver["securityContext"],
            "resources": archiver["resources"],
            "volumeMounts": mounts,
            "terminationMessagePolicy": "FallbackToLogsOnError",
        }],
        "volumes": volumes,
    });
    for field in COPIED_POD_FIELDS.iter().filter(|field| !spec[**field].is_null()) {
        pod[*field] = spec[*field].clone();
    }
    escape_added(&mut pod, &Value::Null);
    Some((url, pod))
}
