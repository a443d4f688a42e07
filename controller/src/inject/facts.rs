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
use super::{move_in, older, rules};
use crate::names::{self, ClusterName};

/// What is looked at: a pod, or the template of one.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Name of the StatefulSet.
    pub owner: &'a str,
    /// Labels of the pod.
    pub labels: &'a BTreeMap<String, String>,
    /// Annotations of the pod.
    pub annotations: &'a BTreeMap<String, String>,
    /// Its spec.
    pub spec: &'a PodSpec,
    /// Volumes that the StatefulSet adds, for a template.
    pub claims: &'a [String],
}

/// Who the server runs as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account {
    /// User.
    pub uid: i64,
    /// Group; the image's own if `None`.
    pub gid: Option<i64>,
    /// Whether the webhook must set them on the container.
    pub set: bool,
}

/// What is known of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Facts {
    /// Its cluster.
    pub cluster: ClusterName,
    /// Its engine.
    pub engine: EngineKind,
    /// The database container: place among the containers.
    pub container: usize,
    /// The server's program and first arguments.
    pub program: Vec<String>,
    /// Settings of the server.
    pub server_settings: BTreeMap<String, String>,
    /// Port of the database.
    pub port: u16,
    /// Its data.
    pub data: DataVolume,
    /// Whether a database of the user's on that volume may be left unserved.
    pub leaves_data: bool,
    /// Whether the cluster begins with such a database, or gives it back.
    pub(crate) adoption: Option<Adoption>,
    /// Arguments of the server that is adopted, where its settings do not say them all.
    pub(crate) old_arguments: Vec<String>,
    /// Its user.
    pub account: Account,
    /// The agent's.
    pub(crate) agent_user: AgentUser,
    /// Settings of the cluster, JSON.
    pub settings: Option<String>,
    /// Share of one processor that comparing data may take, checked.
    pub verify_percent: Option<String>,
    pub(crate) notifications: Vec<NotificationTarget>,
    pub(crate) performance: bool,
    /// Secret with people's own rules for clients.
    pub(crate) client_rules: Option<String>,
    /// Secret with the server outside that the cluster follows first.
    pub(crate) move_in: Option<String>,
    /// What the slice names, if the pod says so.
    pub slice_port: Option<SlicePort>,
    /// How clients find the primary.
    pub repoint: Repoint,
    /// Whether the API takes its token over plain HTTP.
    pub plain_token: bool,
    /// Whether the pod must give its user a name: the image has none, and the server wants one.
    pub nameless: bool,
    /// Where backups go, and which one is the beginning.
    pub(crate) backups: Backups,
    /// The image by whose programs the data are served until they are upgraded.
    pub(crate) older: Option<String>,
    /// What the image's variables say.
    pub(crate) given: InheritedVariables,
    /// For people; nothing fails.
    pub warnings: Vec<String>,
}

/// Said of a volume that cannot be looked at before the pod runs.
const HIDDEN_FOLDER: &str = "the data directory depends on the pod (subPathExpr): an existing database is not detected, and an \
    empty one is created beside it; use subPath, or make sure that the volumes are new";

// === impl Facts ===

impl Facts {
    /// Looks at everything and decides nothing that a later pod of the same template could decide otherwise.
    ///
    /// # Errors
    /// See [`Refusal`].
    pub fn of(subject: Subject<'_>, known: &[KnownImage]) -> Result<Self, Refusal> {
        let Subject { owner, labels, annotations, spec, claims } = subject;
        let cluster = ClusterName::parse(labels.get(names::CLUSTER).map_or(owner, String::as_str))?;
        let annotations = Annotations::parse(annotations)?;
        if spec.host_network == Some(true) {
            return Err(Refusal::HostNetwork);
        }
        let place = choose(&spec.containers, &annotations, known)?;
        let container = &spec.containers[place];
        let image = container.image.as_deref().unwrap_or_default();
        let known = KnownImage::find(known, image);
        let engine = annotations.engine.or_else(|| known.map(|known| known.engine)).ok_or_else(|| unknown_image(container))?;
        // A known image of another engine says nothing about this one.
        let known = known.filter(|known| known.engine == engine);
        let mut server = command::server(known, annotations.entrypoint.as_deref(), engine, container)?;
        let owned = if annotations.adoption.is_some() { server.leave_out_owned(engine) } else { Vec::new() };
        let port = annotations.port.or(server.port).unwrap_or_else(|| default_port(engine));
        check_ports(spec, place, engine, port)?;
        let place_of_data = annotations.data_dir.clone().or(server.data_dir).or_else(|| pgdata(container, engine));
        let place_of_data = place_of_data.or_else(|| known.map(|known| known.data.to_owned()));
        let place_of_data = place_of_data.unwrap_or_else(|| usual_data(engine).to_owned());
        let data = data::find(container, spec, claims, &place_of_data)?;
        annotations.backups.check_volume(spec, claims)?;
        annotations.check_settings(engine)?;
        older::check(annotations.older.as_ref(), engine, image)?;
        let account = account(container, spec, known, image)?;
        let agent_user = AgentUser::of(annotations.agent_user, annotations.adoption, account.uid, spec)?;
        // Only a tag tells Alpine, whose user has another number.
        let untold = image.contains('@') && Reference::parse(image).tag.is_empty();
        let unnamed = |known: &KnownImage| known.lacks_name || untold || known.account(image).0 != account.uid;
        let nameless = engine == EngineKind::Postgres && known.is_some_and(unnamed);
        let variables = known.map_or_else(|| Variables::usual(engine), |known| known.variables);
        let mut given = variables::given(container, &variables);
        rules::give(&mut given, engine, annotations.client_rules.as_deref())?;
        notifications::give(&mut given, &annotations.notifications);
        move_in::give(&mut given, annotations.move_in.as_deref(), annotations.first_id);
        let mut settings = server.settings;
        settings.extend(annotations.server_settings);
        settings.iter().try_for_each(|(name, value)| server_settings::check_value(engine, name, value))?;
        let mut warnings = warnings(container, spec, engine, &annotations.unknown, &given);
        warnings.extend(same_user(spec, place, account.uid));
        // Pods had them before anybody asked.
        let left_out = settings.iter().filter_map(|(name, value)| server_settings::check_run(engine, name, value).err());
        warnings.extend(left_out.map(|runs| format!("this is ignored: {runs}")));
        warnings.extend(adoption::of_owned(annotations.adoption, &owned));
        if data.folder.is_none() && !annotations.leaves_data {
            warnings.push(HIDDEN_FOLDER.to_owned());
        }
        Ok(Self {
            cluster,
            engine,
            container: place,
            program: server.program,
            server_settings: settings,
            port,
            data,
            leaves_data: annotations.leaves_data,
            adoption: annotations.adoption,
            old_arguments: if owned.is_empty() { Vec::new() } else { server.arguments },
            account,
            agent_user,
            settings: annotations.settings,
            verify_percent: annotations.verify_percent,
            notifications: annotations.notifications,
            performance: annotations.performance,
            client_rules: annotations.client_rules,
            move_in: annotations.move_in,
            slice_port: annotations.slice_port,
            repoint: annotations.repoint,
            plain_token: annotations.plain_token,
            nameless,
            backups: annotations.backups,
            older: annotations.older,
            given,
            warnings,
        })
    }
}

// === impl Variables ===

impl Variables {
    /// Those of the engine's official image.
    fn usual(engine: EngineKind) -> Self {
        let official = super::images::KNOWN.iter().find(|known| known.engine == engine);
        official.map(|known| known.variables).unwrap_or_default()
    }
}

/// The database among the containers.
fn choose(containers: &[Container], annotations: &Annotations, known: &[KnownImage]) -> Result<usize, Refusal> {
    let names = |places: &[usize]| {
        let names: Vec<&str> = places.iter().map(|place| containers[*place].name.as_str()).collect();
        names.join(", ")
    };
    let all: Vec<usize> = (0..containers.len()).collect();
    if let Some(name) = &annotations.container {
        let place = containers.iter().position(|container| container.name == *name);
        return place.ok_or_else(|| Refusal::NoSuchContainer { name: name.clone(), containers: names(&all) });
    }
    let is_known = |place: &usize| KnownImage::find(known, containers[*place].image.as_deref().unwrap_or_default()).is_some();
    let candidates: Vec<usize> = all.iter().copied().filter(is_known).collect();
    match (candidates.as_slice(), all.as_slice()) {
        ([one], _) => Ok(*one),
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

fn unknown_image(container: &Container) -> Refusal {
    Refusal::UnknownImage { container: container.name.clone(), image: container.image.clone().unwrap_or_default() }
}

fn default_port(engine: EngineKind) -> u16 {
    match engine {
        EngineKind::Postgres => 5432,
        EngineKind::Mysql | EngineKind::Mariadb => 3306,
    }
}

fn usual_data(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Postgres => "/var/lib/postgresql/data",
        EngineKind::Mysql | EngineKind::Mariadb => "/var/lib/mysql",
    }
}

/// PostgreSQL's images say by a variable where the data lies.
fn pgdata(container: &Container, engine: EngineKind) -> Option<String> {
    let entry = container.env.iter().flatten().rfind(|entry| engine == EngineKind::Postgres && entry.name == "PGDATA")?;
    let path = entry.value.as_deref()?.trim_end_matches('/');
    path.starts_with('/').then(|| path.to_owned())
}

fn check_ports(spec: &PodSpec, database: usize, engine: EngineKind, port: u16) -> Result<(), Refusal> {
    let ours = [names::PEER_PORT, names::API_PORT, names::ROUTER_PORT, names::READ_ROUTER_PORT].map(i32::from);
    if ours.contains(&i32::from(port)) {
        return Err(Refusal::PortTaken { container: spec.containers[database].name.clone(), port: i32::from(port) });
    }
    // An init container that has ended holds no port; a native sidecar runs on.
    let sidecars = spec.init_containers.iter().flatten().filter(|first| first.restart_policy.as_deref() == Some("Always"));
    for container in spec.containers.iter().chain(sidecars) {
        for taken in container.ports.iter().flatten().map(|port| port.container_port) {
            let admin = engine != EngineKind::Postgres && taken == i32::from(names::ADMIN_PORT);
            if ours.contains(&taken) || admin {
                return Err(Refusal::PortTaken { container: container.name.clone(), port: taken });
            }
        }
    }
    Ok(())
}

fn account(container: &Container, spec: &PodSpec, known: Option<&KnownImage>, image: &str) -> Result<Account, Refusal> {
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

/// Of containers that could write into the database's files wherever they meet them, and end its processes.
fn same_user(spec: &PodSpec, database: usize, uid: i64) -> Option<String> {
    let of_pod = spec.security_context.as_ref().and_then(|pod| pod.run_as_user);
    let is_same =
        |container: &Container| container.security_context.as_ref().and_then(|own| own.run_as_user).or(of_pod) == Some(uid);
    let others = spec.containers.iter().enumerate().filter(|(place, _)| *place != database).map(|(_, other)| other);
    let names: Vec<&str> = others.filter(|other| is_same(other)).map(|other| other.name.as_str()).collect();
    let remedy = "give it a runAsUser of its own";
    (!names.is_empty()).then(|| format!("container '{}' runs as the database's user ({uid}): {remedy}", names.join("', '")))
}

/// Where configuration files of the servers are mounted; none of them is read.
const CONFIGURATION: &[&str] = &[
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
    given: &InheritedVariables,
) -> Vec<String> {
    let mut warnings = given.warnings.clone();
    for name in unknown {
        warnings.push(format!("the annotation {name} is unknown to Regent"));
    }
    let probes = [&container.liveness_probe, &container.readiness_probe, &container.startup_probe];
    if container.lifecycle.is_some() || probes.into_iter().any(Option::is_some) {
        warnings.push(format!("probes and lifecycle hooks of container '{}' are replaced by the agent's", container.name));
    }
    let configured = |path: &str| CONFIGURATION.iter().any(|place| path.starts_with(place));
    for mount in container.volume_mounts.iter().flatten().filter(|mount| configured(&mount.mount_path)) {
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
