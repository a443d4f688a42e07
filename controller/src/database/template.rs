//! The objects of one database, as the chart `regent-database` makes them: account, network policy, StatefulSet. Regent's webhook and the
//! controller of clusters do the rest, as for any StatefulSet.

use regent_core::pod_env;
use serde_json::{Map, Value, json};

use super::backup::volumes;
use super::connection::{Account, print};
use super::kind::{Database, DatabaseSpec, Durability, Engine};
use super::restore::origin::Place;
use super::service_account;
use super::tune::{Had, Tuned};
use crate::cluster::objects::{Kind, Object};
use crate::inject::PREFER_OWN;
use crate::names;

/// Annotation: the settings of the cluster, as JSON.
const SETTINGS: &str = "regent.dev/settings";
/// Who made an object that belongs to a [`Database`].
pub const MAKER: &str = "regent-databases";
/// Annotation: prints of all objects, and of the pods alone. They are written only when one of them would be another.
pub const MADE_OF: &str = "regent.dev/made-of";
/// Annotation of the StatefulSet: how many pods it has while it runs.
pub const MEMBERS: &str = "regent.dev/members";
/// Volume with the scripts of the first start.
pub const SCHEMA: &str = "first-schema";
/// Variables of the server's container that the agent reads: accounts that it makes beside the application's.
pub const OWNER: &str = pod_env::APP_OWNER;
const READER: &str = pod_env::APP_READER;
/// Key of the script by which older databases got their account that only reads.
const READER_SCRIPT: &str = "accounts.sql";
pub(super) const INSTANCE: &str = "app.kubernetes.io/instance";

/// How the accounts beside the application's come into the first database. It stays as the StatefulSet had it at first: pods would be
/// replaced for nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Others {
    /// Not at all: it had data before, or comes from a backup.
    #[default]
    None,
    /// By a script, and there is no owner apart from the application.
    Script,
    /// The agent makes them.
    Agent,
}

/// What the objects are made of beside the [`Database`] itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Tag of the servers' image.
    pub version: String,
    /// What an existing StatefulSet says of its volumes: it cannot be told anything else, so volumes that exist are grown one by one.
    pub storage: String,
    /// How many pods there are while it runs.
    pub members: i32,
    /// How the accounts beside the application's come into the first database.
    pub others: Others,
    /// What the first member begins with, where it is not the store that the Database names.
    pub from: Option<Place>,
    /// The image of an older PostgreSQL whose programs serve data that are not upgraded yet.
    pub older: Option<String>,
    /// What servers have that there are.
    pub had: Option<Had>,
    /// Agents have a user of their own.
    pub own_user: bool,
    /// The ServiceAccount outlives the Database, because the disposal CronJob may need its cloud identity.
    pub keeps_account: bool,
    /// The NetworkPolicy also covers a witness.
    pub has_witness: bool,
}

/// All objects of one database.
#[derive(Clone, Debug, PartialEq)]
pub struct Made {
    objects: Vec<Object>,
    /// See [`MADE_OF`].
    pub of: String,
}

/// Whether pods that were made of `before` are as those that are made of `now`. Of an older controller's nobody knows.
#[must_use]
pub fn same_pods(before: &str, now: &str) -> bool {
    let pods = |made_of: &str| made_of.split_once('/').map(|(_, pods)| pods.to_owned());
    pods(before).is_some_and(|before| Some(before) == pods(now))
}

fn objects(database: &Database, shape: &Shape) -> Vec<Object> {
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
        if shape.keeps_account { account.orphan() } else { account },
        object(Kind::NetworkPolicy, json!({ "spec": reach(name, &database.spec, shape.has_witness) })),
        object(Kind::StatefulSet, json!({ "spec": set(name, database, shape) })),
    ];
    for set in objects.iter_mut().filter(|object| object.kind == Kind::StatefulSet) {
        set.body["metadata"]["annotations"] = json!({ MEMBERS: shape.members.to_string() });
    }
    objects
}

pub(super) fn metadata(database: &Database, name: &str) -> Value {
    let mut labels = labels(name, database.spec.engine);
    labels[names::MANAGED_BY] = json!(MAKER);
    json!({ "name": name, "namespace": database.metadata.namespace, "labels": labels, "ownerReferences": [owner(database)] })
}

/// The reference by which what is made goes with `database`.
#[must_use]
pub fn owner(database: &Database) -> Value {
    json!({
        "apiVersion": "regent.dev/v1alpha1", "kind": "Database", "controller": true,
        "name": database.metadata.name, "uid": database.metadata.uid,
    })
}

fn labels(name: &str, engine: Engine) -> Value {
    json!({ "app.kubernetes.io/name": engine.as_str(), INSTANCE: name, "app.kubernetes.io/component": "database" })
}

/// By a label that only Regent's pods have: others may belong to an instance of this name.
pub(super) fn selector(name: &str) -> Value {
    json!({ "matchLabels": { names::CLUSTER: name, INSTANCE: name } })
}

/// Members reach each other, pods of the namespace the database; health and metrics are for everybody, changes need the token.
fn reach(name: &str, spec: &DatabaseSpec, has_witness: bool) -> Value {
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
pub(super) fn claim(storage: &str, class: Option<&String>) -> Value {
    let mut claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": storage } } });
    if let Some(class) = class {
        claim["storageClassName"] = json!(class);
    }
    claim
}

/// The members' pod template, with `spec.pod` merged into it.
pub(super) fn pod(database: &Database, shape: &Shape) -> Value {
    let mut template = template(super::plan::name(database), database, shape);
    service_account::mark(&database.spec, &mut template["metadata"]);
    if let Some(own) = &database.spec.pod {
        json_patch::merge(&mut template, own);
        keep_durability(&mut template, &database.spec);
    }
    // Afterwards, because a merge replaces the whole list.
    if let Some(all) = template.pointer_mut("/spec/volumes").and_then(Value::as_array_mut) {
        let from = named(database).or_else(|| shape.from.clone()).and_then(|from| from.claim);
        let mut added = volumes::of_pod(database, from.as_ref());
        let claim = |volume: &Value| volume.pointer("/persistentVolumeClaim/claimName").cloned();
        added.retain(|new| claim(new).is_none() || all.iter().all(|own| claim(own) != claim(new)));
        all.extend(added);
    }
    template
}

fn set(name: &str, database: &Database, shape: &Shape) -> Value {
    let spec = &database.spec;
    let (claim, template) = (claim(&shape.storage, spec.storage_class.as_ref()), pod(database, shape));
    json!({
        "replicas": if spec.running { shape.members } else { 0 },
        "serviceName": format!("{name}-peers"),
        "podManagementPolicy": "Parallel",
        "revisionHistoryLimit": 3,
        "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "partition": 0 } },
        "minReadySeconds": 10,
        "persistentVolumeClaimRetentionPolicy": { "whenDeleted": "Retain", "whenScaled": "Retain" },
        "selector": selector(name),
        "template": template,
        "volumeClaimTemplates": [{ "metadata": { "name": "data", "labels": selector(name)["matchLabels"] }, "spec": claim }],
    })
}

/// People's own settings of the cluster replace the whole annotation.
fn keep_durability(template: &mut Value, spec: &DatabaseSpec) {
    let annotations = template.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    let Some(annotations) = annotations.filter(|_| spec.durability != Durability::default()) else { return };
    let text = annotations.get(SETTINGS).and_then(Value::as_str).unwrap_or("{}");
    // What cannot be read is refused by the webhook.
    let Ok(mut settings) = serde_json::from_str::<Map<String, Value>>(text) else { return };
    let wanted = json!(spec.durability.as_str());
    if settings.insert("durability".to_owned(), wanted.clone()) != Some(wanted) {
        annotations.insert(SETTINGS.to_owned(), json!(Value::Object(settings).to_string()));
    }
}

fn template(name: &str, database: &Database, shape: &Shape) -> Value {
    let Shape { version, others, .. } = shape;
    let spec = &database.spec;
    let mut labels = labels(name, spec.engine);
    labels[names::INJECT] = json!(names::ENABLED);
    labels[names::CLUSTER] = json!(name);
    // A mesh takes the pod's traffic before its proxy runs, and a member could not start.
    labels["sidecar.istio.io/inject"] = json!("false");
    let mut volumes = vec![json!({ "name": "tmp", "emptyDir": {} })];
    let mut mounts =
        vec![json!({ "name": "data", "mountPath": folder(spec.engine) }), json!({ "name": "tmp", "mountPath": "/tmp" })];
    if spec.engine == Engine::Postgres {
        // Parallel queries share memory here, and a container has 64 MiB of it.
        volumes.push(json!({ "name": "shm", "emptyDir": { "medium": "Memory" } }));
        mounts.push(json!({ "name": "shm", "mountPath": "/dev/shm" }));
    }
    let mut first: Vec<Value> = Vec::new();
    if *others == Others::Script {
        // Before the schema, whose scripts may grant it more.
        let items = json!([{ "key": READER_SCRIPT, "path": "00-regent-accounts.sql" }]);
        first.push(json!({ "secret": { "name": Account::Reader.secret(name), "items": items, "optional": true } }));
    }
    first.extend(spec.first_schema.iter().map(|schema| json!({ "configMap": { "name": schema } })));
    if !first.is_empty() {
        volumes.push(json!({ "name": SCHEMA, "projected": { "sources": first, "defaultMode": 0o555 } }));
        mounts.push(json!({ "name": SCHEMA, "mountPath": "/docker-entrypoint-initdb.d", "readOnly": true }));
    }
    json!({
        "metadata": { "labels": labels, "annotations": annotations(database, shape) },
        "spec": {
            // Regent's webhook takes it away: a pod that it did not see waits, instead of running without an agent.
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
                "env": variables(name, spec.engine, *others),
                "ports": [{ "name": "db", "containerPort": spec.engine.port() }],
                "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
                "resources": { "requests": { "cpu": spec.cpu, "memory": spec.memory }, "limits": { "memory": spec.memory } },
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        },
    })
}

fn annotations(database: &Database, Shape { storage, from, older, had, own_user, .. }: &Shape) -> Value {
    let spec = &database.spec;
    let mut all = Map::new();
    let mut say = |name: &str, value: Option<&str>| {
        if let Some(value) = value {
            all.insert(format!("regent.dev/{name}"), json!(value));
        }
    };
    say("engine", Some(spec.engine.as_str()));
    say("container", Some("database"));
    say("older-image", older.as_deref());
    say("agent-user", own_user.then_some(PREFER_OWN));
    say("settings", Some(&json!({ "durability": spec.durability.as_str() }).to_string()));
    say("server-settings", Some(&json!(Tuned::of(spec, storage, had.as_ref()).values).to_string()));
    say("notifications", (!spec.notifications.is_empty()).then(|| json!(spec.notifications).to_string()).as_deref());
    say("performance", spec.performance.then_some("true"));
    if let Some(backup) = database.saves() {
        say("backup-store", Some(&backup.store));
        say("backup-secret", backup.secret.as_deref());
        say("backup-key-secret", backup.key_secret.as_deref());
        say("backup-at", backup.at.as_deref());
        say("backup-drill-at", backup.drill_at.as_deref());
        say("backup-scrub-at", backup.scrub_at.as_deref());
        say("backup-dump-at", backup.dump_at.as_deref());
        say("backup-keep", backup.keep.as_deref());
        say("backup-method", backup.method.as_deref());
        say("backup-cpu", backup.cpu.as_deref());
        say("backup-memory", backup.memory.as_deref());
        for (name, number) in [
            ("backup-full-every-days", backup.full_every_days),
            ("backup-threads", backup.threads),
            ("backup-max-rate-mb", backup.max_rate_mb),
            ("backup-scrub-rate-mb", backup.scrub_rate_mb),
            ("backup-replay-cache-mb", backup.replay_cache_mb),
        ] {
            say(name, number.map(|number| number.to_string()).as_deref());
        }
    }
    if let Some(from) = named(database).as_ref().or(from.as_ref()) {
        say("from", Some(&from.store));
        say("from-secret", from.secret.as_deref());
        say("from-key-secret", from.key_secret.as_deref());
    }
    all.insert("linkerd.io/inject".to_owned(), json!("disabled"));
    all.insert(names::EVICTABLE.to_owned(), json!("tmp"));
    Value::Object(all)
}

/// The store that the database itself names to begin with.
fn named(database: &Database) -> Option<Place> {
    let from = database.spec.from.as_ref()?;
    Some(Place {
        store: from.store.clone()?,
        secret: from.secret.clone(),
        key_secret: from.key_secret.clone(),
        claim: from.claim.clone(),
    })
}

/// The repository: the official image's, or a mirror's.
fn image(spec: &DatabaseSpec) -> String {
    spec.image.clone().unwrap_or_else(|| format!("docker.io/library/{}", spec.engine.as_str()))
}

fn folder(engine: Engine) -> &'static str {
    if engine == Engine::Postgres { "/var/lib/postgresql/data" } else { "/var/lib/mysql" }
}

/// The application's account and database, as the official images name them. The password is Regent's.
fn variables(name: &str, engine: Engine, others: Others) -> Value {
    let (prefix, database) = if engine == Engine::Postgres {
        ("POSTGRES", "DB")
    } else {
        (if engine == Engine::Mysql { "MYSQL" } else { "MARIADB" }, "DATABASE")
    };
    let mut all = vec![
        json!({ "name": format!("{prefix}_USER"), "value": names::APPLICATION }),
        json!({ "name": format!("{prefix}_{database}"), "value": names::APPLICATION }),
    ];
    if others == Others::Agent {
        let more = [(OWNER, Account::Owner), (READER, Account::Reader)];
        all.extend(more.into_iter().flat_map(|(variable, account)| {
            // Read when the first database is made, and never again.
            let from = json!({ "secretKeyRef": { "name": account.secret(name), "key": "password", "optional": true } });
            [
                json!({ "name": variable, "value": account.user() }),
                json!({ "name": format!("{variable}_PASSWORD"), "valueFrom": from }),
            ]
        }));
    }
    Value::Array(all)
}

// === impl Made ===

impl Made {
    /// They are compared by what they say, not by what was asked for: another version of this program may make others of the same.
    #[must_use]
    pub fn new(database: &Database, shape: &Shape) -> Self {
        let objects = objects(database, shape);
        let bodies: Vec<&Value> = objects.iter().map(|object| &object.body).collect();
        let pods: Vec<&Value> = bodies.iter().map(|body| &body["spec"]["template"]).collect();
        let of = format!("{}/{}", print(&json!(bodies).to_string()), print(&json!(pods).to_string()));
        Self { objects, of }
    }

    /// To be applied. Pods below number `partition` stay as they are.
    #[must_use]
    pub fn objects(&self, partition: i32) -> Vec<Object> {
        let mut objects = self.objects.clone();
        for object in &mut objects {
            object.body["metadata"]["annotations"][MADE_OF] = json!(self.of);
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

    fn made(spec: Value, version: &str) -> Value {
        let shape = Shape {
            version: version.to_owned(),
            storage: "10Gi".to_owned(),
            members: 3,
            others: Others::Agent,
            own_user: true,
            ..Shape::default()
        };
        Made::new(&database(spec), &shape).objects(0).pop().unwrap().body
    }

    /// The webhook is the judge: it would refuse the pods otherwise.
    #[test]
    fn what_three_lines_ask_for_is_taken_by_the_webhook_on_each_engine() {
        for (engine, version) in [("mysql", "9.7"), ("mariadb", "11.8"), ("postgres", "17")] {
            let backup = json!({ "store": "s3://b/p", "secret": "keys" });
            for spec in [json!({ "engine": engine }), json!({ "engine": engine, "backup": backup, "durability": "strict" })] {
                let mut body = made(spec, version);
                body["metadata"]["uid"] = json!("u");
                let set: StatefulSet = serde_json::from_value(body).unwrap();
                let blueprint = Blueprint::of(&set, KNOWN).unwrap().expect("it asks for injection");
                assert_eq!((blueprint.cluster.as_str(), blueprint.replicas, blueprint.service), ("shop", 3, None));
                assert_eq!(blueprint.warnings, Vec::<String>::new());
            }
        }
    }

    #[test]
    fn what_people_lay_over_the_pod_counts_and_sleep_leaves_the_data() {
        let pod = json!({ "spec": { "nodeSelector": { "disk": "fast" } }, "metadata": { "annotations": { "a": "b" } } });
        let body = made(json!({ "engine": "postgres", "running": false, "pod": pod }), "17");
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
    fn what_they_are_made_of_tells_other_pods_from_other_objects() {
        let of = |spec: Value, version: &str| {
            let database = database(spec);
            let shape = Shape { version: version.to_owned(), members: database.spec.members, ..Shape::default() };
            Made::new(&database, &shape).of
        };
        let (one, more) = (json!({ "engine": "mysql" }), json!({ "engine": "mysql", "members": 5, "protected": false }));
        let first = of(one.clone(), "8.4");
        assert_eq!(of(json!({ "engine": "mysql", "protected": false }), "8.4"), first, "nothing of it is in them");
        assert!(first != of(more.clone(), "8.4") && same_pods(&first, &of(more, "8.4")));
        assert!(!same_pods(&first, &of(one, "9.7")) && !same_pods("generation 4 by 0.1.0", &first));
    }
}
