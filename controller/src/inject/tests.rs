//! Injection tests: typical pods from charts and users, each refusal, and idempotence.
#![allow(clippy::unwrap_used, reason = "in a test a panic is the message")]

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{Injection, KNOWN, Options, Refusal, inject, verifier_pod};

mod backups;
mod client_rules;
mod migration;
mod older_image;
mod pods;
mod properties;
mod refusals;
mod resources;
mod reviews;
mod tenant_text;
mod users;

fn options() -> Options {
    Options::new("regent:test")
}

/// A pod of StatefulSet `db` with one container on a claimed volume.
fn pod(image: &str, mount: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": "db-0", "namespace": "default",
            "labels": { "app": "db", "regent.dev/inject": "enabled" },
            "ownerReferences": [
                { "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "u-1", "controller": true, "blockOwnerDeletion": true },
            ],
        },
        "spec": {
            "subdomain": "db-headless",
            "containers": [{ "name": "database", "image": image, "volumeMounts": [{ "name": "data", "mountPath": mount }] }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data-db-0" } }],
        },
    })
}

fn mysql_pod() -> Value {
    pod("mysql:8.4", "/var/lib/mysql")
}

fn apply(pod: &Value, injection: &Injection) -> Value {
    let mut changed = pod.clone();
    json_patch::patch(&mut changed, &injection.patch).unwrap();
    changed
}

/// The pod after injection.
fn injected(pod: &Value) -> Value {
    apply(pod, &inject(pod, KNOWN, &options()).unwrap())
}

fn refusal(pod: &Value) -> Refusal {
    inject(pod, KNOWN, &options()).unwrap_err()
}

fn database(pod: &Value) -> &Value {
    &pod["spec"]["containers"][0]
}

fn agent(pod: &Value) -> &Value {
    let inits = pod["spec"]["initContainers"].as_array().unwrap();
    inits.iter().find(|container| container["name"] == "regent-agent").unwrap()
}

fn env<'p>(container: &'p Value, name: &str) -> &'p Value {
    let found = container["env"].as_array().unwrap().iter().find(|entry| entry["name"] == name);
    found.unwrap_or(&Value::Null)
}

/// The server's binary and first arguments, which follow the supervisor's arguments.
fn server_command(pod: &Value) -> Vec<&str> {
    let args: Vec<&str> = database(pod)["command"].as_array().unwrap().iter().map(|arg| arg.as_str().unwrap()).collect();
    let split = args.iter().position(|arg| *arg == "--").unwrap();
    assert_eq!(args[..2], ["/regent-bin/regent", "supervise"]);
    args[split + 1..].to_vec()
}
