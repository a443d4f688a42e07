//! Pods of a newer PostgreSQL with data of an older major version.

use regent_core::EngineKind;

use super::super::older_image::check;
use super::*;

#[test]
fn older_binaries_are_mounted_in_every_container_that_starts_a_server() {
    let mut before = pod("postgres:18", "/var/lib/postgresql/data");
    before["spec"]["containers"][0]["resources"] = json!({ "limits": { "memory": "2Gi" } });
    before["metadata"]["annotations"] = json!({ "regent.dev/older-image": "postgres:17", "regent.dev/backup-store": "s3://b/p", "regent.dev/backup-secret": "keys" });
    let after = injected(&before);
    let inits = after["spec"]["initContainers"].as_array().unwrap();
    let names: Vec<&Value> = inits.iter().map(|container| &container["name"]).collect();
    assert_eq!(names, ["regent-install", "regent-older", "regent-archive", "regent-agent"]);
    let older = &inits[1];
    assert_eq!(
        (&older["image"], &older["command"]),
        (&json!("postgres:17"), &json!(["/regent-bin/regent", "carry", "--program", "postgres", "/regent-older"]))
    );
    assert_eq!(
        (&older["securityContext"], &older["resources"]),
        (&database(&after)["securityContext"], &database(&after)["resources"])
    );
    let has_mount = |container: &Value| {
        container["volumeMounts"]
            .as_array()
            .unwrap()
            .iter()
            .any(|mount| mount["name"] == "regent-older" && mount["readOnly"] == true)
    };
    assert!(has_mount(database(&after)) && has_mount(&inits[2]) && !has_mount(agent(&after)));
    let evictable = after["metadata"]["annotations"]["cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"].as_str();
    assert_eq!(evictable, Some("regent-bin,regent-older"));
    assert!(inject(&after, KNOWN, &options()).unwrap().patch.is_empty());
    let live = serde_json::from_value(after).unwrap();
    let verifier = verifier_pod(&live, "0a", &json!({})).unwrap();
    let (inits, check) = (&verifier["spec"]["initContainers"], &verifier["spec"]["containers"][0]);
    assert_eq!([&inits[0]["name"], &inits[1]["image"]], ["regent-install", "postgres:17"], "snapshot verification uses them too");
    assert!(has_mount(check) && inits[1]["resources"] == check["resources"]);
}

#[test]
fn older_image_annotation_is_refused_if_empty_not_postgres_or_the_same_major_version() {
    let mut other = mysql_pod();
    other["metadata"]["annotations"] = json!({ "regent.dev/older-image": "mysql:8.0" });
    assert!(refusal(&other).to_string().contains("only PostgreSQL"));
    let mut empty = pod("postgres:18", "/var/lib/postgresql/data");
    empty["metadata"]["annotations"] = json!({ "regent.dev/older-image": "" });
    assert!(refusal(&empty).to_string().contains("for example postgres:17"));
    let mut same = pod("registry.example/library/postgres:17.6-bookworm", "/var/lib/postgresql/data");
    same["metadata"]["annotations"] = json!({ "regent.dev/older-image": "postgres:17.5" });
    assert!(refusal(&same).to_string().contains("the same major version"));
}

#[test]
fn major_version_is_the_postgresql_number_in_the_tag() {
    let accepts = |older: &str, current: &str| check(Some(&older.to_owned()), EngineKind::Postgres, current).is_ok();
    assert!(accepts("pgvector/pgvector:0.8.0-pg17", "pgvector/pgvector:0.8.0-pg18"));
    assert!(!accepts("pgvector/pgvector:0.7.4-pg17", "pgvector/pgvector:pg17-bookworm"));
    assert!(accepts("acme/postgres-17:25.1", "acme/postgres-18:25.1") && accepts("postgres@sha256:aa", "postgres:latest"));
}
