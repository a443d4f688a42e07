//! Renders the ServiceAccount, NetworkPolicy and StatefulSet of a database, like the chart `regent-database`. The webhook then
//! injects the agent and the cluster controller creates the cluster's other objects, as for a user-managed StatefulSet.

use regent_core::pod_env;
use serde_json::{Map, Value, json};

use super::backup::volumes;
use super::connection::{Account, fingerprint};
use super::kind::{Database, DatabaseSpec, Durability, Engine};
use super::restore::origin::SourceLocation;
use super::service_account;
use super::tune::{CurrentTuning, Tuned};
use crate::cluster::objects::{Kind, Object};
pub use crate::compat::database_template::*;
use crate::inject::{PREFER_OWN, SETTINGS, default_data_dir};
use crate::names;

/// The field manager and `managed-by` label of the objects that belong to a [`Database`].
pub const MANAGER: &str = "regent-databases";
/// Annotation: `<hash of all objects>/<hash of the pod template>`. The objects are written only when it changes.
pub const SPEC_HASH: &str = "regent.dev/made-of";
/// StatefulSet annotation: the number of pods while the database runs.
pub const MEMBERS: &str = "regent.dev/members";
/// The volume with the initialization scripts.
pub const SCHEMA: &str = "first-schema";
/// `OWNER` and `READER` are environment variables of the server container. They name the owner and read-only accounts, which the
/// agent creates.
pub const OWNER: &str = pod_env::APP_OWNER;
const READER: &str = pod_env::APP_READER;
/// The Secret key of the script that created the read-only account of older databases.
const READER_SCRIPT: &str = "accounts.sql";
pub(super) const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";

/// How the owner and read-only accounts are created at bootstrap. It never changes, as that would replace pods needlessly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExtraAccounts {
    /// Not created: the database has existing data or is restored from a backup.
    #[default]
    None,
    /// An init script creates the read-only account. There is no separate owner.
    Script,
    /// The agent creates both accounts.
    Agent,
}

/// The rendering inputs other than the [`Database`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RenderInput {
    /// Tag of the servers' image.
    pub version: String,
    /// The size in the StatefulSet's claim template. It is immutable, so existing volumes are expanded one by one.
    pub storage: String,
    /// The number of pods while the database runs.
    pub members: i32,
    /// How the extra accounts are created.
    pub others: ExtraAccounts,
    /// The source of the bootstrap data, unless the Database names a repository itself.
    pub from: Option<SourceLocation>,
    /// The image of the previous PostgreSQL version, whose binaries serve data that is not yet upgraded.
    pub older: Option<String>,
    /// The CPU and parameters of the existing servers.
    pub had: Option<CurrentTuning>,
    /// Agents run as a separate user.
    pub own_user: bool,
    /// The ServiceAccount outlives the Database, because the CronJob that deletes expired backups may need its cloud identity.
    pub keeps_account: bool,
    /// The NetworkPolicy also covers a witness.
    pub has_witness: bool,
}

/// All objects of one database.
#[derive(Clone, Debug, PartialEq)]
pub struct RenderedObjects {
    objects: Vec<Object>,
    /// The value of the [`SPEC_HASH`] annotation.
    pub of: String,
}

/// Whether two spec hashes have the same pod template. False for the format of older controllers.
#[must_use]
pub fn same_pods(before: &str, after: &str) -> bool {
    let pod_hash = |hash: &str| hash.split_once('/').map(|(_, pod_hash)| pod_hash.to_owned());
    pod_hash(before).is_some_and(|before| Some(before) == pod_hash(after))
}

fn objects(database: &Database, input: &RenderInput) -> Vec<Object> {
    let name = database.metadata.name.as_deref().unwrap_or_default();
    let object = |kind: Kind, mut body: Value| {
        body["apiVersion"] = json!(kind.api_version());
        body["kind"] = json!(kind.as_str());
        body["metadata"] = metadata(database, name);
        Object { kind, name: name.to_owned(), body }
    };
    let mut account = object(Kind::ServiceAccount, json!({ "automountServiceAccountToken": false }));
    if let Some(annotations) = service_account::annotations(&database.spec) {
        account.body["metadata"]["annotations"] = json!(annotations);
    }
    let mut objects = vec![
        if input.keeps_account { account.orphan() } else { account },
        object(Kind::NetworkPolicy, json!({ "spec": network_policy(name, &database.spec, input.has_witness) })),
        object(Kind::StatefulSet, json!({ "spec": stateful_set_spec(name, database, input) })),
    ];
    for set in objects.iter_mut().filter(|object| object.kind == Kind::StatefulSet) {
        set.body["metadata"]["annotations"] = json!({ MEMBERS: input.members.to_string() });
    }
    objects
}

pub(super) fn metadata(database: &Database, name: &str) -> Value {
    let mut labels = labels(name, database.spec.engine);
    labels[names::MANAGED_BY] = json!(MANAGER);
    json!({ "name": name, "namespace": database.metadata.namespace, "labels": labels, "ownerReferences": [owner(database)] })
}

/// The owner reference that deletes an object together with `database`.
#[must_use]
pub fn owner(database: &Database) -> Value {
    json!({
        "apiVersion": "regent.dev/v1alpha1", "kind": "Database", "controller": true,
        "name": database.metadata.name, "uid": database.metadata.uid,
    })
}

fn labels(name: &str, engine: Engine) -> Value {
    json!({ "app.kubernetes.io/name": engine.as_str(), INSTANCE_LABEL: name, "app.kubernetes.io/component": "database" })
}

/// The label selector of the members' pods. It includes Regent's cluster label, because unrelated pods may have the same instance
/// label.
pub(super) fn selector(name: &str) -> Value {
    json!({ "matchLabels": { names::CLUSTER: name, INSTANCE_LABEL: name } })
}

/// Members reach each other, and the namespace's pods reach the database. The API port is open to all, but changes need the token.
fn network_policy(name: &str, spec: &DatabaseSpec, has_witness: bool) -> Value {
    let members = if has_witness { json!({ "matchLabels": { names::CLUSTER: name } }) } else { selector(name) };
    let port = |number: u16| json!({ "protocol": "TCP", "port": number });
    json!({
        "podSelector": members,
        "policyTypes": ["Ingress"],
        "ingress": [
            { "from": [{ "podSelector": members }] },
            {
                "from": [{ "podSelector": {} }],
                "ports": [port(spec.engine.port()), port(names::ROUTER_PORT), port(names::READ_ROUTER_PORT)],
            },
            { "ports": [port(names::API_PORT)] },
        ],
    })
}

/// The spec of a claim for one pod.
pub(super) fn claim_spec(storage: &str, class: Option<&String>) -> Value {
    let mut claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": storage } } });
    if let Some(class) = class {
        claim["storageClassName"] = json!(class);
    }
    claim
}

/// The members' pod template, with `spec.pod` merged into it.
pub(super) fn pod_template(database: &Database, input: &RenderInput) -> Value {
    let mut template = base_template(super::plan::name(database), database, input);
    service_account::annotate_pod(&database.spec, &mut template["metadata"]);
    super::platform::metadata::add_to_pod(database, &mut template["metadata"]);
    if let Some(overrides) = &database.spec.pod {
        super::pod_merge::apply(&mut template, overrides);
        keep_durability(&mut template, &database.spec);
    }
    // Add the backup volumes after the merge, which may replace the list.
    if let Some(all) = template.pointer_mut("/spec/volumes").and_then(Value::as_array_mut) {
        let from = spec_source(database).or_else(|| input.from.clone()).and_then(|from| from.claim);
        let mut added = volumes::pod_volumes(database, from.as_ref());
        let claim = |volume: &Value| volume.pointer("/persistentVolumeClaim/claimName").cloned();
        added.retain(|new| claim(new).is_none() || all.iter().all(|existing| claim(existing) != claim(new)));
        all.extend(added);
    }
    template
}

fn stateful_set_spec(name: &str, database: &Database, input: &RenderInput) -> Value {
    let spec = &database.spec;
    let (claim, template) = (claim_spec(&input.storage, spec.storage_class.as_ref()), pod_template(database, input));
    let mut claim_metadata = json!({ "name": "data", "labels": selector(name)["matchLabels"] });
    super::platform::metadata::add_to_claim(database, &mut claim_metadata);
    json!({
        "replicas": if spec.running { input.members } else { 0 },
        "serviceName": format!("{name}-peers"),
        "podManagementPolicy": "Parallel",
        "revisionHistoryLimit": 3,
        "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "partition": 0 } },
        "minReadySeconds": 10,
        "persistentVolumeClaimRetentionPolicy": { "whenDeleted": "Retain", "whenScaled": "Retain" },
        "selector": selector(name),
        "template": template,
        "volumeClaimTemplates": [{ "metadata": claim_metadata, "spec": claim }],
    })
}

/// Writes `spec.durability` back into the `regent.dev/settings` annotation. If `spec.pod` sets that annotation, merging it into
/// the template replaces the whole value.
fn keep_durability(template: &mut Value, spec: &DatabaseSpec) {
    let annotations = template.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let Some(annotations) = annotations.filter(|_| spec.durability != Durability::default()) else { return };
    let text = annotations.get(SETTINGS).and_then(Value::as_str).unwrap_or("{}");
    // Leave invalid JSON unchanged, for the webhook to reject.
    let Ok(mut settings) = serde_json::from_str::<Map<String, Value>>(text) else { return };
    let wanted = json!(spec.durability.as_str());
    if settings.insert("durability".to_owned(), wanted.clone()) != Some(wanted) {
        annotations.insert(SETTINGS.to_owned(), json!(Value::Object(settings).to_string()));
    }
}

fn base_template(name: &str, database: &Database, input: &RenderInput) -> Value {
    let RenderInput { version, others, .. } = input;
    let spec = &database.spec;
    let mut labels = labels(name, spec.engine);
    labels[names::INJECT] = json!(names::ENABLED);
    labels[names::CLUSTER] = json!(name);
    // Opt out of Istio: it redirects traffic before its proxy runs, so the member could not start.
    labels["sidecar.istio.io/inject"] = json!("false");
    let mut volumes = vec![json!({ "name": "tmp", "emptyDir": {} })];
    let mut mounts = vec![
        json!({ "name": "data", "mountPath": default_data_dir(spec.engine.kind()) }),
        json!({ "name": "tmp", "mountPath": "/tmp" }),
    ];
    if spec.engine == Engine::Postgres {
        // Parallel queries use /dev/shm, so mount a volume in place of a container's default 64 MiB.
        volumes.push(json!({ "name": "shm", "emptyDir": { "medium": "Memory" } }));
        mounts.push(json!({ "name": "shm", "mountPath": "/dev/shm" }));
    }
    let mut scripts: Vec<Value> = Vec::new();
    if *others == ExtraAccounts::Script {
        // Create the read-only account before the schema scripts run, because they may grant it more privileges.
        let items = json!([{ "key": READER_SCRIPT, "path": "00-regent-accounts.sql" }]);
        scripts.push(json!({ "secret": { "name": Account::Reader.secret(name), "items": items, "optional": true } }));
    }
    scripts.extend(spec.first_schema.iter().map(|schema| json!({ "configMap": { "name": schema } })));
    if !scripts.is_empty() {
        volumes.push(json!({ "name": SCHEMA, "projected": { "sources": scripts, "defaultMode": 0o555 } }));
        mounts.push(json!({ "name": SCHEMA, "mountPath": "/docker-entrypoint-initdb.d", "readOnly": true }));
    }
    json!({
        "metadata": { "labels": labels, "annotations": annotations(database, input) },
        "spec": {
            // The webhook removes the gate, so a pod that it missed waits instead of running without an agent.
            "schedulingGates": [{ "name": names::GATE }],
            "serviceAccountName": name,
            "automountServiceAccountToken": false,
            "terminationGracePeriodSeconds": 120,
            "securityContext": {
                "runAsNonRoot": true, "fsGroupChangePolicy": "OnRootMismatch", "seccompProfile": { "type": "RuntimeDefault" },
            },
            "topologySpreadConstraints": [{
                "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": selector(name),
            }],
            "containers": [{
                "name": "database",
                "image": format!("{}:{version}", image(spec)),
                "env": env_vars(name, spec.engine, *others),
                "ports": [{ "name": "db", "containerPort": spec.engine.port() }],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                "resources": { "requests": { "cpu": spec.cpu, "memory": spec.memory }, "limits": { "memory": spec.memory } },
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    })
}

fn annotations(database: &Database, RenderInput { storage, from, older, had, own_user, .. }: &RenderInput) -> Value {
    let spec = &database.spec;
    let mut all = Map::new();
    let mut add = |name: &str, value: Option<&str>| {
        if let Some(value) = value {
            all.insert(format!("regent.dev/{name}"), json!(value));
        }
    };
    add("engine", Some(spec.engine.as_str()));
    add("container", Some("database"));
    add("older-image", older.as_deref());
    add("agent-user", own_user.then_some(PREFER_OWN));
    add("settings", Some(&json!({ "durability": spec.durability.as_str() }).to_string()));
    add("server-settings", Some(&json!(Tuned::of(spec, storage, had.as_ref()).values).to_string()));
    add("notifications", (!spec.notifications.is_empty()).then(|| json!(spec.notifications).to_string()).as_deref());
    add("performance", spec.performance.then_some("true"));
    if let Some(backup) = database.backup_config() {
        add("backup-store", Some(&backup.store));
        add("backup-secret", backup.secret.as_deref());
        add("backup-key-secret", backup.key_secret.as_deref());
        add("backup-at", backup.at.as_deref());
        add("backup-drill-at", backup.drill_at.as_deref());
        add("backup-scrub-at", backup.scrub_at.as_deref());
        add("backup-dump-at", backup.dump_at.as_deref());
        add("backup-keep", backup.keep.as_deref());
        add("backup-method", backup.method.as_deref());
        add("backup-cpu", backup.cpu.as_deref());
        add("backup-memory", backup.memory.as_deref());
        for (name, number) in [
            ("backup-full-every-days", backup.full_every_days),
            ("backup-threads", backup.threads),
            ("backup-max-rate-mb", backup.max_rate_mb),
            ("backup-scrub-rate-mb", backup.scrub_rate_mb),
            ("backup-replay-cache-mb", backup.replay_cache_mb),
        ] {
            add(name, number.map(|number| number.to_string()).as_deref());
        }
    }
    if let Some(from) = spec_source(database).as_ref().or(from.as_ref()) {
        add("from", Some(&from.store));
        add("from-secret", from.secret.as_deref());
        add("from-key-secret", from.key_secret.as_deref());
    }
    all.insert("linkerd.io/inject".to_owned(), json!("disabled"));
    all.insert(names::EVICTABLE.to_owned(), json!("tmp"));
    Value::Object(all)
}

/// The source repository in `spec.from`, if any.
fn spec_source(database: &Database) -> Option<SourceLocation> {
    let from = database.spec.from.as_ref()?;
    Some(SourceLocation {
        store: from.store.clone()?,
        secret: from.secret.clone(),
        key_secret: from.key_secret.clone(),
        claim: from.claim.clone(),
    })
}

/// The server image without its tag: the official image, or a mirror.
pub(super) fn image(spec: &DatabaseSpec) -> String {
    spec.image.clone().unwrap_or_else(|| format!("docker.io/library/{}", spec.engine.as_str()))
}

/// The application's account and database, in the variables of the official images. Regent supplies the password.
fn env_vars(name: &str, engine: Engine, accounts: ExtraAccounts) -> Value {
    let (prefix, database) = if engine == Engine::Postgres {
        ("POSTGRES", "DB")
    } else {
        (if engine == Engine::Mysql { "MYSQL" } else { "MARIADB" }, "DATABASE")
    };
    let mut all = vec![
        json!({ "name": format!("{prefix}_USER"), "value": names::APPLICATION }),
        json!({ "name": format!("{prefix}_{database}"), "value": names::APPLICATION }),
    ];
    if accounts == ExtraAccounts::Agent {
        let extra = [(OWNER, Account::Owner), (READER, Account::Reader)];
        all.extend(extra.into_iter().flat_map(|(variable, account)| {
            // The Secret is optional, because the password is read only at bootstrap.
            let from = json!({ "secretKeyRef": { "name": account.secret(name), "key": "password", "optional": true } });
            [
                json!({ "name": variable, "value": account.user() }),
                json!({ "name": format!("{variable}_PASSWORD"), "valueFrom": from }),
            ]
        }));
    }
    Value::Array(all)
}

impl RenderedObjects {
    /// Renders the objects and computes their hash. The hash covers the objects rather than the spec, because another controller
    /// version may render the same spec differently.
    #[must_use]
    pub fn new(database: &Database, input: &RenderInput) -> Self {
        let objects = objects(database, input);
        let bodies: Vec<&Value> = objects.iter().map(|object| &object.body).collect();
        let pods: Vec<&Value> = bodies.iter().map(|body| &body["spec"]["template"]).collect();
        let of = format!("{}/{}", fingerprint(&json!(bodies).to_string()), fingerprint(&json!(pods).to_string()));
        Self { objects, of }
    }

    /// The objects to apply. Pods with an ordinal below `partition` are not updated.
    #[must_use]
    pub fn objects(&self, partition: i32) -> Vec<Object> {
        let mut objects = self.objects.clone();
        for object in &mut objects {
            object.body["metadata"]["annotations"][SPEC_HASH] = json!(self.of);
            if object.kind == Kind::StatefulSet {
                object.body["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = json!(partition);
            }
        }
        objects
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSet;

    use super::*;
    use crate::cluster::blueprint::Blueprint;
    use crate::inject::KNOWN;

    fn database(spec: Value) -> Database {
        let mut database = Database::new("shop", serde_json::from_value(spec).unwrap());
        database.metadata.uid = Some("u".to_owned());
        database
    }

    fn render_set(spec: Value, version: &str) -> Value {
        let input = RenderInput {
            version: version.to_owned(),
            storage: "10Gi".to_owned(),
            members: 3,
            others: ExtraAccounts::Agent,
            own_user: true,
            ..RenderInput::default()
        };
        RenderedObjects::new(&database(spec), &input).objects(0).pop().unwrap().body
    }

    #[test]
    fn webhook_accepts_a_minimal_spec_of_each_engine() {
        for (engine, version) in [("mysql", "9.7"), ("mariadb", "11.8"), ("postgres", "17")] {
            let backup = json!({ "store": "s3://b/p", "secret": "keys" });
            for spec in [json!({ "engine": engine }), json!({ "engine": engine, "backup": backup, "durability": "strict" })] {
                let mut body = render_set(spec, version);
                body["metadata"]["uid"] = json!("u");
                let set: StatefulSet = serde_json::from_value(body).unwrap();
                let blueprint = Blueprint::of(&set, KNOWN).unwrap().expect("injection is enabled");
                assert_eq!((blueprint.cluster.as_str(), blueprint.replicas, blueprint.service), ("shop", 3, None));
                assert_eq!(blueprint.warnings, Vec::<String>::new());
            }
        }
    }

    #[test]
    fn pod_overrides_are_merged_and_stopping_retains_the_volumes() {
        let pod = json!({ "spec": { "nodeSelector": { "disk": "fast" } }, "metadata": { "annotations": { "a": "b" } } });
        let body = render_set(json!({ "engine": "postgres", "running": false, "pod": pod }), "17");
        let template = &body["spec"]["template"];
        assert_eq!(template["spec"]["nodeSelector"]["disk"], "fast");
        assert_eq!(
            (&template["metadata"]["annotations"]["a"], &template["metadata"]["annotations"]["regent.dev/engine"]),
            (&json!("b"), &json!("postgres"))
        );
        assert_eq!(
            (&body["spec"]["replicas"], &body["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"]),
            (&json!(0), &json!("Retain"))
        );
    }
    #[test]
    fn spec_hash_distinguishes_pod_changes_from_other_changes() {
        let hash = |spec: Value, version: &str| {
            let database = database(spec);
            let input = RenderInput { version: version.to_owned(), members: database.spec.members, ..RenderInput::default() };
            RenderedObjects::new(&database, &input).of
        };
        let (base, scaled) = (json!({ "engine": "mysql" }), json!({ "engine": "mysql", "members": 5, "protected": false }));
        let first = hash(base.clone(), "8.4");
        assert_eq!(hash(json!({ "engine": "mysql", "protected": false }), "8.4"), first, "the field does not affect the pods");
        assert!(first != hash(scaled.clone(), "8.4") && same_pods(&first, &hash(scaled, "8.4")));
        assert!(!same_pods(&first, &hash(base, "9.7")) && !same_pods("generation 4 by 0.1.0", &first));
    }
}
