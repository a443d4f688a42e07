//! Analyzes a pod before it is changed: cluster, engine, container, binary, volume and user.
//!
//! ```text
//!   pod, or pod template + claims ──► Facts ──► patch of the pod        (webhook)
//!                                        └────► objects of the cluster  (reconciler)
//! ```

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use regent_core::{EngineKind, server_settings};

use super::adoption::{self, Adoption};
use super::annotations::{Annotations, Repoint, SlicePort};
use super::backup::Backups;
use super::command;
use super::data::{self, DataVolume};
use super::images::{KnownImage, Reference, Variables};
use super::notifications::{self, NotificationTarget};
use super::refusal::Refusal;
use super::user::AgentUser;
use super::variables::{self, InheritedVariables};
use super::{client_rules, migration, older_image};
use crate::names::{self, ClusterName};

/// The pod or pod template to analyze.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Name of the StatefulSet.
    pub owner: &'a str,
    pub labels: &'a BTreeMap<String, String>,
    pub annotations: &'a BTreeMap<String, String>,
    pub spec: &'a PodSpec,
    /// The names of the StatefulSet's volume claim templates. Empty when analyzing a pod.
    pub claims: &'a [String],
}

/// The OS user and group of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    pub uid: i64,
    /// `None` means the image's default group.
    pub gid: Option<i64>,
    /// Whether the webhook must set the UID and GID on the container.
    pub set: bool,
}

/// The result of analyzing a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    pub cluster: ClusterName,
    pub engine: EngineKind,
    /// The index of the database container.
    pub container: usize,
    /// The server's binary and first arguments.
    pub program: Vec<String>,
    /// Database parameters.
    pub server_settings: BTreeMap<String, String>,
    /// Port of the database.
    pub port: u16,
    pub data: DataVolume,
    /// Whether the pod may start although the volume holds an existing database.
    pub leaves_data: bool,
    pub(crate) adoption: Option<Adoption>,
    /// The original arguments of an adopted server, if `server_settings` omits some of them.
    pub(crate) original_arguments: Vec<String>,
    pub account: Account,
    pub(crate) agent_user: AgentUser,
    /// Settings of the cluster, JSON.
    pub settings: Option<String>,
    /// The percentage of one CPU that data verification may use. Already validated.
    pub verify_percent: Option<String>,
    pub(crate) notifications: Vec<NotificationTarget>,
    pub(crate) samples_performance: bool,
    pub(crate) exporter_port: Option<u16>,
    /// The Secret with the user's client authentication rules.
    pub(crate) client_rules_secret: Option<String>,
    /// The Secret with the server's certificate.
    pub(crate) tls_secret: Option<String>,
    /// The Secret with the source server of an online migration.
    pub(crate) migration_secret: Option<String>,
    /// The port in the primary's EndpointSlice, if the pod overrides it.
    pub slice_port: Option<SlicePort>,
    /// How clients find the primary.
    pub repoint: Repoint,
    /// Whether the API accepts its token over plain HTTP.
    pub plain_token: bool,
    /// Whether the server needs a `passwd` entry for its UID that the image lacks.
    pub nameless: bool,
    /// The backup policy, and the backup to bootstrap from.
    pub(crate) backups: Backups,
    /// The image whose binaries serve the data until it is upgraded.
    pub(crate) older_image: Option<String>,
    pub(crate) inherited_env: InheritedVariables,
    pub warnings: Vec<String>,
}

/// The warning about a volume that cannot be inspected before the pod runs.
const SUB_PATH_WARNING: &str = "the data directory depends on the pod (subPathExpr): an existing database is not detected, and an \
    empty one is created beside it; use subPath, or make sure that the volumes are new";

impl Facts {
    /// Analyzes `subject`. All pods of one template get the same result.
    pub fn of(subject: Subject<'_>, known: &[KnownImage]) -> Result<Self, Refusal> {
        let Subject { owner, labels, annotations, spec, claims } = subject;
        let cluster = ClusterName::parse(labels.get(names::CLUSTER).map_or(owner, String::as_str))?;
        let annotations = Annotations::parse(annotations)?;
        if spec.host_network == Some(true) {
            return Err(Refusal::HostNetwork);
        }
        let index = find_database_container(&spec.containers, &annotations, known)?;
        let container = &spec.containers[index];
        let image = container.image.as_deref().unwrap_or_default();
        let known = KnownImage::find(known, image).or_else(|| mirrored_image(known, image, &annotations));
        let engine = annotations.engine.or_else(|| known.map(|known| known.engine)).ok_or_else(|| unknown_image(container))?;
        // Ignore the known image's defaults if the annotation names another engine.
        let known = known.filter(|known| known.engine == engine);
        let mut server = command::parse(known, annotations.entrypoint.as_deref(), engine, container)?;
        let managed = if annotations.adoption.is_some() { server.remove_managed(engine) } else { Vec::new() };
        let port = annotations.port.or(server.port).unwrap_or_else(|| default_port(engine));
        check_ports(spec, index, engine, port)?;
        let data_dir = annotations.data_dir.clone().or(server.data_dir).or_else(|| pgdata(container, engine));
        let data_dir = data_dir.or_else(|| known.map(|known| known.data.to_owned()));
        let data_dir = data_dir.unwrap_or_else(|| default_data_dir(engine).to_owned());
        let data = data::find(container, spec, claims, &data_dir)?;
        annotations.backups.check_volume(spec, claims)?;
        annotations.check_settings(engine)?;
        older_image::check(annotations.older_image.as_ref(), engine, image)?;
        let account = os_account(container, spec, known, image)?;
        let agent_user = AgentUser::of(annotations.agent_user, annotations.adoption, account.uid, spec)?;
        // An image pinned only by digest may be Alpine, which has another UID. So assume that it needs a `passwd` entry.
        let untagged = image.contains('@') && Reference::parse(image).tag.is_empty();
        let lacks_user_name = |known: &KnownImage| known.lacks_name || untagged || known.account(image).0 != account.uid;
        let nameless = engine == EngineKind::Postgres && known.is_some_and(lacks_user_name);
        let variables = known.map_or_else(|| Variables::official(engine), |known| known.variables);
        let mut inherited = variables::inherit(container, &variables);
        client_rules::configure(&mut inherited, engine, annotations.client_rules.as_deref())?;
        notifications::configure(&mut inherited, &annotations.notifications);
        migration::configure(&mut inherited, annotations.migration.as_deref(), annotations.first_member_id);
        let mut settings = server.settings;
        settings.extend(annotations.server_settings);
        settings.iter().try_for_each(|(name, value)| server_settings::check_value(engine, name, value))?;
        let mut warnings = warnings(container, spec, engine, &annotations.unknown, &inherited);
        warnings.extend(same_uid_warning(spec, index, account.uid));
        // Initialization SQL in a parameter may only set session variables. Warn about other statements rather than refuse the
        // pod, because existing pods had them before the check was added.
        let ignored = settings.iter().filter_map(|(name, value)| server_settings::check_init_sql(engine, name, value).err());
        warnings.extend(ignored.map(|error| format!("this is ignored: {error}")));
        warnings.extend(adoption::arguments_warning(annotations.adoption, &managed));
        if data.folder.is_none() && !annotations.allows_existing_data {
            warnings.push(SUB_PATH_WARNING.to_owned());
        }
        Ok(Self {
            cluster,
            engine,
            container: index,
            program: server.program,
            server_settings: settings,
            port,
            data,
            leaves_data: annotations.allows_existing_data,
            adoption: annotations.adoption,
            original_arguments: if managed.is_empty() { Vec::new() } else { server.arguments },
            account,
            agent_user,
            settings: annotations.cluster_settings,
            verify_percent: annotations.verify_percent,
            notifications: annotations.notifications,
            samples_performance: annotations.performance,
            exporter_port: annotations.exporter_port,
            client_rules_secret: annotations.client_rules,
            tls_secret: annotations.tls_secret,
            migration_secret: annotations.migration,
            slice_port: annotations.slice_port,
            repoint: annotations.repoint,
            plain_token: annotations.allows_plaintext_token,
            nameless,
            backups: annotations.backups,
            older_image: annotations.older_image,
            inherited_env: inherited,
            warnings,
        })
    }
}

impl Variables {
    /// The variables of the engine's official image.
    fn official(engine: EngineKind) -> Self {
        let official = super::images::KNOWN.iter().find(|known| known.engine == engine);
        official.map(|known| known.variables).unwrap_or_default()
    }
}

/// Returns the index of the database container.
fn find_database_container(containers: &[Container], annotations: &Annotations, known: &[KnownImage]) -> Result<usize, Refusal> {
    let names = |indexes: &[usize]| {
        let names: Vec<&str> = indexes.iter().map(|index| containers[*index].name.as_str()).collect();
        names.join(", ")
    };
    let all: Vec<usize> = (0..containers.len()).collect();
    if let Some(name) = &annotations.container {
        let index = containers.iter().position(|container| container.name == *name);
        return index.ok_or_else(|| Refusal::NoSuchContainer { name: name.clone(), containers: names(&all) });
    }
    let is_known = |index: &usize| KnownImage::find(known, containers[*index].image.as_deref().unwrap_or_default()).is_some();
    let candidates: Vec<usize> = all.iter().copied().filter(is_known).collect();
    match (candidates.as_slice(), all.as_slice()) {
        ([one], _) => Ok(*one),
        ([], [one]) if mirrored_image(known, containers[*one].image.as_deref().unwrap_or_default(), annotations).is_some() => {
            Ok(*one)
        }
        ([], [one]) if annotations.entrypoint.is_some() && annotations.engine.is_some() => Ok(*one),
        ([], [one]) if annotations.entrypoint.is_some() || annotations.engine.is_some() => Err(unknown_image(&containers[*one])),
        ([], several) if annotations.entrypoint.is_some() => Err(Refusal::SeveralCandidates { containers: names(several) }),
        ([], _) => {
            let images: Vec<&str> = containers.iter().filter_map(|container| container.image.as_deref()).collect();
            Err(Refusal::NoDatabaseContainer { images: images.join(", ") })
        }
        (several, _) => Err(Refusal::SeveralCandidates { containers: names(several) }),
    }
}

/// `MIRROR/mysql` could be any image. It counts as the official one if the annotations name that engine and no entrypoint.
fn mirrored_image<'k>(known: &'k [KnownImage], image: &str, annotations: &Annotations) -> Option<&'k KnownImage> {
    let official = KnownImage::find(known, image.rsplit('/').next()?)?;
    (annotations.engine == Some(official.engine) && annotations.entrypoint.is_none()).then_some(official)
}

fn unknown_image(container: &Container) -> Refusal {
    Refusal::UnknownImage { container: container.name.clone(), image: container.image.clone().unwrap_or_default() }
}

fn default_port(engine: EngineKind) -> u16 {
    match engine {
        EngineKind::Postgres => 5432,
        EngineKind::Mysql | EngineKind::Mariadb => 3306,
    }
}

pub(crate) fn default_data_dir(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Postgres => "/var/lib/postgresql/data",
        EngineKind::Mysql | EngineKind::Mariadb => "/var/lib/mysql",
    }
}

/// The data directory in `PGDATA`, which PostgreSQL images use.
fn pgdata(container: &Container, engine: EngineKind) -> Option<String> {
    let entry = container.env.iter().flatten().rfind(|entry| engine == EngineKind::Postgres && entry.name == "PGDATA")?;
    let path = entry.value.as_deref()?.trim_end_matches('/');
    path.starts_with('/').then(|| path.to_owned())
}

fn check_ports(spec: &PodSpec, database: usize, engine: EngineKind, port: u16) -> Result<(), Refusal> {
    let reserved = [names::PEER_PORT, names::API_PORT, names::ROUTER_PORT, names::READ_ROUTER_PORT].map(i32::from);
    if reserved.contains(&i32::from(port)) {
        return Err(Refusal::PortTaken { container: spec.containers[database].name.clone(), port: i32::from(port) });
    }
    // Check native sidecars too. Other init containers have finished, and hold no port.
    let sidecars = spec.init_containers.iter().flatten().filter(|init| init.restart_policy.as_deref() == Some("Always"));
    for container in spec.containers.iter().chain(sidecars) {
        for taken in container.ports.iter().flatten().map(|port| port.container_port) {
            let admin = engine != EngineKind::Postgres && taken == i32::from(names::ADMIN_PORT);
            if reserved.contains(&taken) || admin {
                return Err(Refusal::PortTaken { container: container.name.clone(), port: taken });
            }
        }
    }
    Ok(())
}

fn os_account(container: &Container, spec: &PodSpec, known: Option<&KnownImage>, image: &str) -> Result<Account, Refusal> {
    let own = container.security_context.as_ref();
    let pod = spec.security_context.as_ref();
    let uid = own.and_then(|own| own.run_as_user).or_else(|| pod.and_then(|pod| pod.run_as_user));
    let gid = own.and_then(|own| own.run_as_group).or_else(|| pod.and_then(|pod| pod.run_as_group));
    match (uid, known) {
        (Some(0), _) => Err(Refusal::Root { container: container.name.clone() }),
        (Some(uid), _) => Ok(Account { uid, gid, set: false }),
        (None, Some(known)) => {
            let (uid, group) = known.account(image);
            Ok(Account { uid, gid: Some(gid.unwrap_or(group)), set: true })
        }
        (None, None) => Err(Refusal::NoUser { container: container.name.clone() }),
    }
}

/// Warns about other containers that run with the database's UID. They could modify any database files that they mount, and kill
/// the database's processes.
fn same_uid_warning(spec: &PodSpec, database: usize, uid: i64) -> Option<String> {
    let pod_uid = spec.security_context.as_ref().and_then(|pod| pod.run_as_user);
    let is_same =
        |container: &Container| container.security_context.as_ref().and_then(|own| own.run_as_user).or(pod_uid) == Some(uid);
    let others = spec.containers.iter().enumerate().filter(|(index, _)| *index != database).map(|(_, other)| other);
    let names: Vec<&str> = others.filter(|other| is_same(other)).map(|other| other.name.as_str()).collect();
    let remedy = "give it a runAsUser of its own";
    (!names.is_empty()).then(|| format!("container '{}' runs as the database's user ({uid}): {remedy}", names.join("', '")))
}

/// The usual mount paths of server configuration files. Under Regent the server reads none of them.
const CONFIG_PATHS: &[&str] = &[
    "/etc/my.cnf",
    "/etc/mysql",
    "/etc/postgresql",
    "/opt/bitnami/mysql/conf",
    "/opt/bitnami/mariadb/conf",
    "/opt/bitnami/postgresql/conf",
    "/bitnami/mysql/conf",
    "/bitnami/mariadb/conf",
    "/bitnami/postgresql/conf",
];

fn warnings(
    container: &Container,
    spec: &PodSpec,
    engine: EngineKind,
    unknown: &[String],
    inherited: &InheritedVariables,
) -> Vec<String> {
    let mut warnings = inherited.warnings.clone();
    for name in unknown {
        warnings.push(format!("the annotation {name} is unknown to Regent"));
    }
    let probes = [&container.liveness_probe, &container.readiness_probe, &container.startup_probe];
    if container.lifecycle.is_some() || probes.into_iter().any(Option::is_some) {
        warnings.push(format!("probes and lifecycle hooks of container '{}' are replaced by the agent's", container.name));
    }
    let is_config = |path: &str| CONFIG_PATHS.iter().any(|prefix| path.starts_with(prefix));
    for mount in container.volume_mounts.iter().flatten().filter(|mount| is_config(&mount.mount_path)) {
        warnings.push(format!("{} is not read by the server: use the annotation regent.dev/server-settings", mount.mount_path));
    }
    if spec.share_process_namespace == Some(true) {
        warnings.push(
            "shareProcessNamespace lets the database container kill the agent and impersonate the supervisor: remove it"
                .to_owned(),
        );
    }
    let policy = spec.security_context.as_ref().and_then(|context| context.fs_group_change_policy.as_deref());
    if engine == EngineKind::Postgres && policy == Some("Always") {
        warnings.push(
            "fsGroupChangePolicy becomes OnRootMismatch: Always opens the data directory to its group at each start of the \
             pod, which PostgreSQL refuses"
                .to_owned(),
        );
    }
    warnings
}
