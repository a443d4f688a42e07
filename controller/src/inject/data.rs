//! Finds and validates the data volume.

use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};

use super::refusal::Refusal;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataVolume {
    /// Its name in the pod.
    pub volume: String,
    /// Its mount path in the database container.
    pub mount: String,
    /// The mount's `subPath`. `None` if it depends on the pod (`subPathExpr`).
    pub folder: Option<String>,
}

/// Finds the mount of `container` that covers `data`. `claims` are volumes that a StatefulSet adds to its pods.
pub(crate) fn find(container: &Container, spec: &PodSpec, claims: &[String], data: &str) -> Result<DataVolume, Refusal> {
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let covers = |path: &str| {
        let path = path.trim_end_matches('/');
        data == path || data.strip_prefix(path).is_some_and(|rest| rest.starts_with('/'))
    };
    let mount = mounts.iter().filter(|mount| covers(&mount.mount_path)).max_by_key(|mount| mount.mount_path.len());
    let mount = mount
        .filter(|mount| mount.mount_path.trim_end_matches('/').len() > 1)
        .ok_or_else(|| Refusal::NoDataVolume { container: container.name.clone(), data: data.to_owned() })?;
    let unfit = |reason| Refusal::UnfitDataVolume { container: container.name.clone(), volume: mount.name.clone(), why: reason };
    if mount.read_only == Some(true) {
        return Err(unfit("is mounted read-only"));
    }
    let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name);
    match volume.filter(|_| !claims.contains(&mount.name)).map(unsuitable_reason) {
        Some(Some(reason)) => return Err(unfit(reason)),
        None if !claims.contains(&mount.name) => return Err(unfit("does not exist in the pod")),
        _ => {}
    }
    let folder = mount.sub_path_expr.is_none().then(|| mount.sub_path.clone().unwrap_or_default());
    Ok(DataVolume { volume: mount.name.clone(), mount: mount.mount_path.trim_end_matches('/').to_owned(), folder })
}

fn unsuitable_reason(volume: &Volume) -> Option<&'static str> {
    if volume.empty_dir.is_some() || volume.ephemeral.is_some() {
        return Some("is lost with the pod");
    }
    let read_only = volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.projected.is_some()
        || volume.downward_api.is_some()
        || volume.image.is_some();
    read_only.then_some("cannot be written")
}
