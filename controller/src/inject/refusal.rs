//! Why a pod is not injected. Each message names the problem and the remedy.

use regent_core::server_settings::BadServerSetting;

use crate::names::BadClusterName;

/// Why a pod that requests injection is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the pod cannot be read: {0}")]
    Unreadable(String),
    /// Pods outside a StatefulSet have no stable name and no volume of their own.
    #[error(
        "only pods of a StatefulSet can be members: move the label regent.dev/inject to a StatefulSet's pod template, or \
         remove it"
    )]
    NotOfStatefulSet,
    #[error(transparent)]
    ClusterName(#[from] BadClusterName),
    #[error(
        "no container runs a known database image ({images}): remove the label regent.dev/inject, or add the annotations \
         regent.dev/container (its name), regent.dev/engine (mysql, mariadb or postgres) and regent.dev/entrypoint (JSON, for \
         example [\"mysqld\"])"
    )]
    NoDatabaseContainer { images: String },
    #[error("the annotation regent.dev/container names '{name}', and the pod has only: {containers}")]
    NoSuchContainer { name: String, containers: String },
    #[error("several containers may be the database ({containers}): select one with the annotation regent.dev/container")]
    SeveralCandidates { containers: String },
    #[error(
        "container '{container}' runs {image}, whose entrypoint is not known: add the annotations regent.dev/engine (mysql, \
         mariadb or postgres), regent.dev/entrypoint (JSON: the server binary and its first arguments, for example \
         [\"mysqld\"]) and regent.dev/data-dir (the image's data directory)"
    )]
    UnknownImage { container: String, image: String },
    #[error(
        "container '{container}' starts {command}, which is not a known server: set the annotation regent.dev/entrypoint \
         (JSON: the server binary and its first arguments)"
    )]
    UnknownCommand { container: String, command: String },
    #[error(
        "the arguments of container '{container}' use $({variable}), which comes from a Secret, a ConfigMap or a field: write \
         the value itself there, or as a literal variable"
    )]
    HiddenVariable { container: String, variable: String },
    #[error("the annotation {name} is '{value}': {wanted}")]
    BadAnnotation {
        name: &'static str,
        value: String,
        /// A hint at valid values.
        wanted: String,
    },
    /// A database parameter with which the agent would refuse to start the server.
    #[error("{0} (it comes from the container's arguments, or from the annotation regent.dev/server-settings)")]
    ServerSetting(#[from] BadServerSetting),
    /// A database is already running without Regent.
    #[error(
        "a database runs here without Regent, and Regent would start an empty one instead of serving its data: to keep the \
         data, add the annotation regent.dev/existing-data: adopt to the pod template; to start empty, dump it first, then add \
         the annotation regent.dev/existing-data: leave to the pod template"
    )]
    ExistingData,
    /// The members of a running cluster would become standalone servers.
    #[error(
        "cannot remove the label regent.dev/inject while the cluster runs: its pods would restart as standalone servers on \
         their pre-Regent data and accept writes alongside the cluster; if that is intended, scale the StatefulSet to 0 (its \
         persistentVolumeClaimRetentionPolicy must not delete the volumes), remove the label, and scale it up"
    )]
    LeavesRegent,
    /// Like `LeavesRegent`, for a cluster that adopted an existing database.
    #[error(
        "cannot remove the label regent.dev/inject while the cluster runs: the old server would not find its data, which \
         Regent has adopted; scale to one replica and set the annotation regent.dev/existing-data: return on the pod template; \
         once that pod runs, the data is back and you can remove the label and the annotation"
    )]
    LeavesAdopted,
    /// With several servers, it is unclear which data is authoritative.
    #[error(
        "regent.dev/existing-data: {wish} needs a single server, and this StatefulSet has {replicas}: scale it to 1 first, \
         keeping the server with the authoritative data, and scale up afterwards"
    )]
    SeveralServers {
        /// `adopt` or `return`.
        wish: &'static str,
        replicas: i64,
    },
    /// The cluster name would change while its members run.
    #[error(
        "the name of the cluster (label regent.dev/cluster of the pod template) would change from '{from}' to '{to}' while it \
         runs: its pods would restart with different passwords and hang; keep the name"
    )]
    Renamed { from: String, to: String },
    #[error(
        "hostNetwork is set: remove it; members are told apart by their pods' addresses, and ports of two members on one node \
         would collide"
    )]
    HostNetwork,
    #[error(
        "container '{container}' has no volume at {data}: add a volumeClaimTemplate and mount it there, or set the annotation \
         regent.dev/data-dir to the data directory"
    )]
    NoDataVolume {
        container: String,
        /// The data directory.
        data: String,
    },
    /// The volume is ephemeral or read-only.
    #[error("the data of container '{container}' is on volume '{volume}', which {why}: use a volumeClaimTemplate")]
    UnfitDataVolume { container: String, volume: String, why: &'static str },
    #[error(
        "the user of container '{container}' is unknown: set securityContext.runAsUser to the user of the database in its image"
    )]
    NoUser { container: String },
    #[error(
        "container '{container}' runs as root: set securityContext.runAsUser to the user of the database in its image, or \
         remove runAsUser: 0 for a known image"
    )]
    Root { container: String },
    #[error("container '{container}' uses port {port}, which the agent needs: move it to another port")]
    PortTaken { container: String, port: i32 },
    /// A witness pod does not meet a requirement. The string names that requirement.
    #[error("the StatefulSet of a witness needs {0} (docs/kubernetes/witness.md)")]
    Witness(&'static str),
    #[error(
        "the pod has a {what} named '{name}' that Regent did not create, or that remains from a partly removed injection: \
         rename or remove it"
    )]
    NameTaken {
        /// Container or volume.
        what: &'static str,
        name: String,
    },
}

impl Refusal {
    /// The reason code for Events and metrics.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Unreadable(_) => "UnreadablePod",
            Self::NotOfStatefulSet => "NotOfStatefulSet",
            Self::ClusterName(_) => "BadClusterName",
            Self::NoDatabaseContainer { .. } => "NoDatabaseContainer",
            Self::NoSuchContainer { .. } => "NoSuchContainer",
            Self::SeveralCandidates { .. } => "SeveralCandidates",
            Self::UnknownImage { .. } => "UnknownImage",
            Self::UnknownCommand { .. } => "UnknownCommand",
            Self::HiddenVariable { .. } => "HiddenVariable",
            Self::BadAnnotation { .. } => "BadAnnotation",
            Self::ServerSetting(_) => "ServerSetting",
            Self::ExistingData => "ExistingData",
            Self::LeavesRegent => "LeavesRegent",
            Self::LeavesAdopted => "LeavesAdopted",
            Self::SeveralServers { .. } => "SeveralServers",
            Self::Renamed { .. } => "Renamed",
            Self::HostNetwork => "HostNetwork",
            Self::NoDataVolume { .. } => "NoDataVolume",
            Self::UnfitDataVolume { .. } => "UnfitDataVolume",
            Self::NoUser { .. } => "NoUser",
            Self::Root { .. } => "RunsAsRoot",
            Self::PortTaken { .. } => "PortTaken",
            Self::Witness(_) => "BadWitness",
            Self::NameTaken { .. } => "NameTaken",
        }
    }
}
