//! Pods that take backups or bootstrap from one.

use super::*;

fn annotated_pod(annotations: Value) -> Value {
    let mut pod = mysql_pod();
    pod["metadata"]["annotations"] = annotations;
    pod
}

fn container<'p>(pod: &'p Value, name: &str) -> &'p Value {
    let inits = pod["spec"]["initContainers"].as_array().unwrap();
    inits.iter().find(|container| container["name"] == name).unwrap()
}

fn mount_paths(container: &Value) -> Vec<&str> {
    container["volumeMounts"].as_array().unwrap().iter().map(|mount| mount["mountPath"].as_str().unwrap()).collect()
}

#[test]
fn agent_receives_the_backup_schedule() {
    let after = injected(&annotated_pod(json!({ "regent.dev/backup-store": "s3://b/p", "regent.dev/backup-at": "02:30" })));
    assert_eq!(env(container(&after, "regent-agent"), "REGENT_BACKUP_PLAN")["value"], r#"{"at":"02:30"}"#);
}

#[test]
fn archiver_has_the_database_image_its_own_memory_limit_and_sole_repository_access() {
    let all = json!({ "regent.dev/backup-store": "s3://b/p", "regent.dev/backup-secret": "keys", "regent.dev/backup-key-secret": "age", "regent.dev/backup-at": "02:30" });
    let mut before = annotated_pod(all);
    before["spec"]["containers"][0]["env"] =
        json!([{ "name": "LD_PRELOAD", "value": "jemalloc" }, { "name": "REGENT_CLUSTER", "value": "x" }]);
    let after = injected(&before);
    let names: Vec<&Value> =
        after["spec"]["initContainers"].as_array().unwrap().iter().map(|container| &container["name"]).collect();
    assert_eq!(names, ["regent-install", "regent-archive", "regent-agent"]);
    let archive = container(&after, "regent-archive");
    assert_eq!((&archive["image"], &archive["restartPolicy"]), (&json!("mysql:8.4"), &json!("Always")));
    assert_eq!(archive["securityContext"], database(&after)["securityContext"]);
    assert_eq!(archive["resources"]["limits"]["memory"], "1Gi");
    let settings: Value = serde_json::from_str(env(archive, "REGENT_BACKUP")["value"].as_str().unwrap()).unwrap();
    let expected = json!({ "store": "s3://b/p", "at": "02:30", "options_file": "/etc/regent/backup-secret", "key_file": "/etc/regent/backup-key/key" });
    assert_eq!(settings, expected);
    assert_eq!(env(archive, "REGENT_SERVER_COMMAND")["value"], "[\"mysqld\"]");
    assert_eq!(
        (&env(archive, "LD_PRELOAD")["value"], &env(archive, "REGENT_CLUSTER")["value"]),
        (&json!("jemalloc"), &json!("db"))
    );
    for path in
        ["/var/lib/mysql", "/var/lib/regent", "/run/regent", "/regent-bin", "/etc/regent/backup-secret", "/etc/regent/backup-key"]
    {
        assert_eq!(mount_paths(archive).iter().filter(|mount| **mount == path).count(), 1, "{path}");
    }
    // Code stored in the data can run here, so the container must not be able to impersonate the agent.
    assert!(mount_paths(agent(&after)).contains(&"/run/regent-door") && !mount_paths(archive).contains(&"/run/regent-door"));
    let at = |path: &str| archive["volumeMounts"].as_array().unwrap().iter().find(|mount| mount["mountPath"] == path).unwrap();
    assert_eq!(at("/var/lib/regent")["subPath"], "regent-agent/exchange");
    assert_eq!(at("/var/lib/mysql/regent-agent")["name"], "regent-bin");
    let name = &at("/etc/regent/secret")["name"];
    let secret = after["spec"]["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == *name).unwrap();
    let keys: Vec<&Value> = secret["secret"]["items"].as_array().unwrap().iter().map(|item| &item["key"]).collect();
    assert_eq!(keys, ["admin", "replication", "application"]);
    for other in [database(&after), agent(&after), container(&after, "regent-install")] {
        assert!(!mount_paths(other).iter().any(|mount| mount.starts_with("/etc/regent/backup")), "{}", other["name"]);
    }
    let second = inject(&after, KNOWN, &options()).unwrap();
    assert!(second.patch.is_empty());
}

/// Kubernetes mounts the ServiceAccount token unless something else is mounted at its path.
#[test]
fn archiver_has_no_service_account_token_even_with_automount() {
    let path = "/var/run/secrets/kubernetes.io/serviceaccount";
    for automount in [false, true] {
        let mut before = annotated_pod(json!({ "regent.dev/backup-store": "s3://b/p", "regent.dev/from": "s3://b/p/shop" }));
        if automount {
            let token = json!({ "name": "kube-api-access-x", "mountPath": path, "readOnly": true });
            before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(token);
        }
        let after = injected(&before);
        let token_volumes = |name: &str| -> Vec<Value> {
            let mounts = container(&after, name)["volumeMounts"].as_array().unwrap().iter();
            mounts.filter(|mount| mount["mountPath"] == path).map(|mount| mount["name"].clone()).collect()
        };
        assert_eq!(token_volumes("regent-archive"), ["regent-bin"], "{automount}");
        assert_eq!(
            token_volumes("regent-restore"),
            ["regent-token"],
            "the restore container needs a token to find the bootstrap member"
        );
    }
}

#[test]
fn guaranteed_pod_keeps_its_qos_class_with_backups() {
    let mut before = annotated_pod(json!({ "regent.dev/backup-store": "s3://b/p", "regent.dev/backup-memory": "2Gi" }));
    before["spec"]["containers"][0]["resources"] = json!({ "limits": { "cpu": "2", "memory": "4Gi" } });
    let size = json!({ "cpu": "250m", "memory": "2Gi" });
    assert_eq!(container(&injected(&before), "regent-archive")["resources"], json!({ "requests": size, "limits": size }));
}

#[test]
fn bootstrap_from_a_backup_runs_before_the_agent() {
    let all = json!({ "regent.dev/backup-store": "s3://b/p", "regent.dev/from": "s3://b/p/shop?at=2026-11-21 10:00:00+01", "regent.dev/from-secret": "keys" });
    let after = injected(&annotated_pod(all));
    let names: Vec<&Value> =
        after["spec"]["initContainers"].as_array().unwrap().iter().map(|container| &container["name"]).collect();
    assert_eq!(names, ["regent-install", "regent-restore", "regent-archive", "regent-agent"]);
    let restore = container(&after, "regent-restore");
    let expected = "/regent-bin/regent restore --kubernetes --founds --from shop --store s3://b/p --store-options /etc/regent/from-secret --at";
    let command: Vec<&str> = restore["command"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect();
    assert_eq!(command[..command.len() - 1].join(" "), expected);
    assert_eq!(command.last(), Some(&"2026-11-21 10:00:00+01"));
    assert!(restore["restartPolicy"].is_null(), "the restore container runs to completion");
}

#[test]
fn cluster_bootstraps_from_a_snapshot_volume() {
    for (from, expected) in [
        ("snapshot:0a-1b", "/regent-bin/regent volume --kubernetes --founds 0a-1b"),
        ("snapshot:0a+s3://b/p/shop", "/regent-bin/regent volume --kubernetes --founds 0a --from shop --store s3://b/p --latest"),
    ] {
        let after = injected(&annotated_pod(json!({ "regent.dev/from": from })));
        let names: Vec<&Value> =
            after["spec"]["initContainers"].as_array().unwrap().iter().map(|container| &container["name"]).collect();
        assert_eq!(names, ["regent-renew", "regent-install", "regent-restore", "regent-agent"]);
        assert_eq!(mount_paths(container(&after, "regent-renew")), ["/state"]);
        let restore = container(&after, "regent-restore");
        let command: Vec<&str> = restore["command"].as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect();
        assert_eq!(command.join(" "), expected);
    }
}

#[test]
fn snapshot_verification_pod_has_no_other_data_and_no_api_token() {
    let mut before = mysql_pod();
    for (name, mut volume) in
        [("more", json!({ "persistentVolumeClaim": { "claimName": "more" } })), ("tmp", json!({ "emptyDir": {} }))]
    {
        volume["name"] = json!(name);
        before["spec"]["volumes"].as_array_mut().unwrap().push(volume);
        let mounts = before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap();
        mounts.push(json!({ "name": name, "mountPath": format!("/{name}") }));
    }
    let live = serde_json::from_value(injected(&before)).unwrap();
    let verifier = verifier_pod(&live, "0a", &json!({ "dataSource": { "name": "noon" } })).unwrap();
    let (spec, container) = (&verifier["spec"], &verifier["spec"]["containers"][0]);
    let claim = &spec["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == "data").unwrap()["ephemeral"];
    assert_eq!(claim["volumeClaimTemplate"]["spec"]["dataSource"]["name"], "noon");
    assert!(!spec.to_string().contains("serviceAccountToken") && !spec.to_string().contains("persistentVolumeClaim"));
    let secret = spec["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == "regent-passwords").unwrap();
    assert!(secret.to_string().contains("replication") && !secret.to_string().contains("ca.key"), "{secret}");
    assert_eq!(container["command"], json!(["/regent-bin/regent", "volume", "--kubernetes", "0a"]));
    let values = (&env(container, "POD_NAME")["value"], &env(container, "REGENT_SERVER_COMMAND")["value"]);
    assert_eq!(values, (&json!("db-0"), &json!("[\"mysqld\"]")));
    assert!(mount_paths(container).contains(&"/tmp") && mount_paths(container).contains(&"/etc/regent/secret"));
    assert!(!mount_paths(container).contains(&"/more") && !mount_paths(container).contains(&"/run/regent-door"));
    // With the cluster label, Services and disruption budgets would treat the verification pod as a member.
    assert!(verifier["metadata"]["labels"].get("regent.dev/cluster").is_none());
}

#[test]
fn dir_shared_with_the_archiver_is_created_on_the_raft_volume_before_it_is_mounted() {
    let mut before = annotated_pod(json!({ "regent.dev/backup-store": "s3://b/p" }));
    let raft = json!({ "name": "regent-raft", "persistentVolumeClaim": { "claimName": "raft-db-0" } });
    before["spec"]["volumes"].as_array_mut().unwrap().push(raft);
    let after = injected(&before);
    let archive = container(&after, "regent-archive")["volumeMounts"].as_array().unwrap().clone();
    let exchange = json!({ "name": "regent-raft", "mountPath": "/var/lib/regent", "subPath": "exchange" });
    assert!(archive.contains(&exchange), "{archive:?}");
    let install = container(&after, "regent-install");
    assert!(install["command"].as_array().unwrap().windows(2).any(|words| words == [json!("--make"), json!("/state")]));
    assert!(install["volumeMounts"].as_array().unwrap().contains(&json!({ "name": "regent-raft", "mountPath": "/state" })));
}

#[test]
fn file_repository_needs_a_shared_volume() {
    let mut before = annotated_pod(json!({ "regent.dev/backup-store": "file:///backups/a" }));
    assert!(refusal(&before).to_string().contains("add a shared volume named regent-backup"));
    before["spec"]["volumes"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "regent-backup", "nfs": { "server": "n", "path": "/" } }));
    assert!(mount_paths(container(&injected(&before), "regent-archive")).contains(&"/backups"));
}

#[test]
fn backups_use_the_scratch_volume_if_there_is_one() {
    let mut before = annotated_pod(json!({ "regent.dev/backup-store": "s3://b/p" }));
    let volumes = before["spec"]["volumes"].as_array_mut().unwrap();
    volumes.push(json!({ "name": "regent-scratch", "emptyDir": {} }));
    let after = injected(&before);
    let archive = container(&after, "regent-archive");
    let settings: Value = serde_json::from_str(env(archive, "REGENT_BACKUP")["value"].as_str().unwrap()).unwrap();
    assert_eq!(settings["scratch"], "/scratch");
    assert!(mount_paths(archive).contains(&"/scratch") && !mount_paths(database(&after)).contains(&"/scratch"));
}

#[test]
fn archiver_limits_follow_its_tuning_and_conflicting_settings_are_refused() {
    let tuned = |name: &str, value: &str| {
        let mut pod = mysql_pod();
        let settings =
            [("store", "s3://b"), ("threads", "8"), ("replay-cache-mb", "2000"), ("full-every-days", "360"), (name, value)];
        for (name, value) in settings {
            pod["metadata"]["annotations"][format!("regent.dev/backup-{name}")] = json!(value);
        }
        pod
    };
    let pod = injected(&tuned("cpu", "8"));
    let archive = &pod["spec"]["initContainers"][1];
    assert_eq!(archive["resources"]["limits"], json!({ "cpu": "8", "memory": "3424Mi" }));
    assert!(env(archive, "REGENT_BACKUP")["value"].as_str().unwrap().contains(r#""replay_cache_mb":2000"#));
    for (name, value, remedy) in
        [("memory", "2Gi", "2528Mi"), ("method", "stream", "use copy"), ("dispose-after", "367d", "above 367")]
    {
        assert!(refusal(&tuned(name, value)).to_string().contains(remedy), "{name}");
    }
}
