//! Expresses the fields that affect pods as a `spec.pod`, which the user's own `spec.pod` overrides.
//!
//! While a Secret is unusable, the pods keep what they have. A broken Secret therefore starts no rolling update.

use regent_core::server_settings::{initdb_locale_args, variable_name};
use serde_json::{Value, json};

use super::accounts::EXPORTER;
use super::spec::{Metrics, PlatformSpec};
use super::{Progress, bootstrap, certificate};
use crate::database::connection::fingerprint;
use crate::database::kind::{Database, Engine};
use crate::database::plan::name;
use crate::database::problem::Problem;
use crate::database::{pod_merge, template};
use crate::inject::{BOOTSTRAP_CHOICE, EXPORTER_PORT, FIRST_MEMBER_ID, SOURCE_SECRET, TLS_SECRET};

pub(super) const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// These annotations change with values that a container reads only when it starts.
const EXPORTER_CHECKSUM: &str = "checksum.regent.dev/exporter";
const PEER_CHECKSUM: &str = "checksum.regent.dev/peer";
const INITDB_ARGS: &str = "POSTGRES_INITDB_ARGS";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// `current` is the StatefulSet's pod template, or null.
pub(super) fn with_platform_fields(database: &Database, spec: &PlatformSpec, current: &Value, progress: &Progress) -> Database {
    let has_certificate = progress.has_certificate || annotation(current, TLS_SECRET).is_some();
    let limit = |cpu| json!({ "spec": { "containers": [{ "name": "database", "resources": { "limits": { "cpu": cpu } } }] } });
    let patches = [
        zone_spread(database, current),
        // Only new databases get this, because it would replace the pods of others.
        (current.is_null() && bootstrap::is_needed(database) || annotation(current, BOOTSTRAP_CHOICE).is_some())
            .then(|| json!({ "metadata": { "annotations": { BOOTSTRAP_CHOICE: "true" } } })),
        spec.cpu_limit.as_ref().map(limit),
        spec.locale.as_ref().and_then(|locale| initdb_args(database, locale, current)).map(|arguments| {
            json!({ "spec": { "containers": [{ "name": "database", "env": [{ "name": INITDB_ARGS, "value": arguments }] }] } })
        }),
        (spec.tls.is_some() && has_certificate)
            .then(|| json!({ "metadata": { "annotations": { TLS_SECRET: certificate::secret_name(database) } } })),
        spec.metrics.as_ref().and_then(|metrics| exporter(database, metrics, current, progress)),
        other_site(database, spec, current, progress),
        database.spec.pod.clone(),
    ];
    let mut database = database.clone();
    database.spec.pod = patches.into_iter().flatten().reduce(pod_merge::compose);
    database.spec.running &= !progress.is_held;
    if let Some(peer) = progress.peer.as_ref().filter(|_| !has_data(&database)) {
        database.spec.version.get_or_insert_with(|| peer.version.clone());
    }
    database
}

/// Existing pods keep what they have, because it has no effect on their data.
fn initdb_args(database: &Database, locale: &str, current: &Value) -> Option<String> {
    if current.is_null() {
        return initdb_locale_args(locale).ok().filter(|_| database.spec.engine == Engine::Postgres);
    }
    let variables = current["spec"]["containers"][0]["env"].as_array()?;
    Some(variables.iter().find(|variable| variable["name"] == INITDB_ARGS)?["value"].as_str()?.to_owned())
}

pub(super) fn check_locale(database: &Database, spec: &PlatformSpec, current: &Value) -> Result<(), Problem> {
    let is_used = |locale: &str| initdb_args(database, locale, current) == initdb_locale_args(locale).ok();
    let message = "locale applies only to a new PostgreSQL Database: remove it, or revert it";
    spec.locale.as_deref().is_none_or(is_used).then_some(()).ok_or_else(|| Problem::invalid(message.to_owned()))
}

fn annotation(template: &Value, key: &str) -> Option<String> {
    template["metadata"]["annotations"][key].as_str().map(str::to_owned)
}

fn has_data(database: &Database) -> bool {
    database.status.as_ref().and_then(|status| status.data_version.as_ref()).is_some_and(|version| !version.is_empty())
}

/// Only new databases get this. It is no spread constraint, because on nodes without a zone that would also disable the one for
/// hosts.
fn zone_spread(database: &Database, current: &Value) -> Option<Value> {
    let term = json!({ "topologyKey": ZONE_LABEL, "labelSelector": template::selector(name(database)) });
    let terms = json!([{ "weight": 100, "podAffinityTerm": term }]);
    let is_wanted = current.is_null() || current["spec"]["affinity"]["podAntiAffinity"][PREFERRED] == terms;
    is_wanted.then(|| json!({ "spec": { "affinity": { "podAntiAffinity": { PREFERRED: terms } } } }))
}

/// `None` without an exporter, and null if the exporter has no fixed UID.
pub(super) fn exporter_uid(current: &Value) -> Option<&Value> {
    let exporter = current["spec"]["containers"].as_array()?.iter().find(|container| container["name"] == "exporter")?;
    Some(&exporter["securityContext"]["runAsUser"])
}

fn requires_tls(database: &Database) -> bool {
    let is_on = |value: &str| ["on", "1", "true"].iter().any(|on| value.eq_ignore_ascii_case(on));
    database.spec.settings.iter().any(|(name, value)| variable_name(name) == "require_secure_transport" && is_on(value))
}

pub(super) fn exporter_port(engine: Engine) -> u16 {
    if engine == Engine::Postgres { 9187 } else { 9104 }
}

/// The exporter has no probe, because its failure must not take a member out of the Services. The agent listens on its port.
fn exporter(database: &Database, metrics: &Metrics, current: &Value, progress: &Progress) -> Option<Value> {
    let login = progress.logins.iter().find(|login| login.account.spec.name == EXPORTER && !login.published.is_edited());
    let checksum = login.map(|login| fingerprint(&format!("{} {}", login.published.user, login.published.password)));
    let checksum = checksum.or_else(|| annotation(current, EXPORTER_CHECKSUM))?;
    let from_secret = |variable: &str, key: &str| {
        let reference = json!({ "name": format!("{}-exporter", name(database)), "key": key, "optional": true });
        json!({ "name": variable, "valueFrom": { "secretKeyRef": reference } })
    };
    let port = exporter_port(database.spec.engine);
    let listen = format!("--web.listen-address=127.0.0.1:{}", regent_core::pod_env::local_exporter_port(port));
    let (image, args, env) = match database.spec.engine {
        Engine::Postgres => {
            let address = json!({ "name": "DATA_SOURCE_URI", "value": "127.0.0.1:5432/postgres?sslmode=disable" });
            let env = json!([address, from_secret("DATA_SOURCE_USER", "user"), from_secret("DATA_SOURCE_PASS", "password")]);
            ("docker.io/prometheuscommunity/postgres-exporter:v0.19.0", json!([listen]), env)
        }
        Engine::Mysql | Engine::Mariadb => {
            let mut args = vec!["--mysqld.address=127.0.0.1:3306".to_owned(), format!("--mysqld.username={EXPORTER}"), listen];
            // This flag turns TLS on. The connection stays inside the pod.
            args.extend(requires_tls(database).then(|| "--tls.insecure-skip-verify".to_owned()));
            ("docker.io/prom/mysqld-exporter:v0.18.0", json!(args), json!([from_secret("MYSQLD_EXPORTER_PASSWORD", "password")]))
        }
    };
    let container = json!({
        "name": "exporter", "image": metrics.image.as_deref().unwrap_or(image), "args": args, "env": env,
        "ports": [{ "name": "exporter", "containerPort": port }],
        "resources": { "requests": { "cpu": "50m", "memory": "64Mi" }, "limits": { "cpu": "500m", "memory": "256Mi" } },
        "securityContext": {
            "runAsUser": (!progress.has_assigned_uids).then_some(65534), "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true, "capabilities": { "drop": ["ALL"] },
        },
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    let annotations = json!({ EXPORTER_CHECKSUM: checksum, EXPORTER_PORT: port.to_string() });
    Some(json!({ "metadata": { "annotations": annotations }, "spec": { "containers": [container] } }))
}

fn other_site(database: &Database, spec: &PlatformSpec, current: &Value, progress: &Progress) -> Option<Value> {
    let site = spec.site.as_ref()?;
    // A first member that knows the other site bootstraps as its standby.
    let peer = progress.peer.as_ref().filter(|_| site.bootstrap_as_standby || has_data(database));
    let mut patch = match peer {
        Some(peer) => json!({
            "metadata": { "annotations": { SOURCE_SECRET: site.peer_secret, PEER_CHECKSUM: peer.checksum } },
            "spec": { "hostAliases": peer.host_aliases },
        }),
        None => json!({
            "metadata": { "annotations": {
                SOURCE_SECRET: site.peer_secret.as_ref().and_then(|_| annotation(current, SOURCE_SECRET))?,
                PEER_CHECKSUM: annotation(current, PEER_CHECKSUM),
            } },
            "spec": { "hostAliases": current["spec"]["hostAliases"] },
        }),
    };
    let first_id = annotation(current, FIRST_MEMBER_ID).or_else(|| site.bootstrap_as_standby.then(|| first_id(database)));
    patch["metadata"]["annotations"][FIRST_MEMBER_ID] = json!(first_id);
    Some(patch)
}

/// Member IDs are server IDs, which must differ between the sites. Each standby gets a range of 1,000.
fn first_id(database: &Database) -> String {
    let hash = u64::from_str_radix(&fingerprint(database.metadata.uid.as_deref().unwrap_or_default()), 16).unwrap_or(0);
    ((1 + hash % 99_999) * 1000 + 1).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::plan::tests::database;

    #[test]
    fn only_a_new_database_spreads_across_zones_and_then_keeps_doing_so() {
        let shop = database(json!({ "engine": "mysql" }));
        let pod = |current: &Value| with_platform_fields(&shop, &PlatformSpec::default(), current, &Progress::default()).spec.pod;
        assert_eq!(pod(&json!({ "spec": {} })), None);
        let new = pod(&Value::Null).unwrap();
        assert_eq!(pod(&new), Some(new));
    }

    #[test]
    fn exporter_adapts_to_required_tls_and_to_assigned_uids() {
        let template = |settings: Value, has_assigned_uids| {
            let shop = database(json!({ "engine": "mysql", "settings": settings }));
            let mut template = json!({ "metadata": { "annotations": { EXPORTER_CHECKSUM: "1" } }, "spec": { "containers": [] } });
            let (metrics, progress) =
                (serde_json::from_value(json!({})).unwrap(), Progress { has_assigned_uids, ..Progress::default() });
            let patch = exporter(&shop, &metrics, &template, &progress).unwrap();
            pod_merge::apply(&mut template, &patch);
            (template.to_string().contains("--tls."), exporter_uid(&template).cloned())
        };
        assert_eq!(template(json!({ "require_secure_transport": "OFF" }), false), (false, Some(json!(65534))));
        assert_eq!(template(json!({ "loose-require-secure-transport": "On" }), true), (true, Some(Value::Null)));
    }
}
