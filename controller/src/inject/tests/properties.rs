//! Injection is idempotent and preserves the user's fields.

use super::*;

fn arbitrary_containers() -> impl Strategy<Value = Vec<Value>> {
    let image =
        prop::sample::select(vec!["mysql:8.4", "postgres:17", "mariadb:11", "nginx:1", "acme/db:1", "bitnami/postgresql:17"]);
    let mount = prop::sample::select(vec!["/var/lib/mysql", "/var/lib/postgresql/data", "/bitnami/postgresql", "/srv"]);
    let args = prop::option::of(prop::sample::select(vec![
        json!(["mysqld"]),
        json!(["--max-connections=5"]),
        json!(["-c", "jit=off"]),
        json!(["sh"]),
    ]));
    let one = (image, mount, args, any::<bool>()).prop_map(|(image, mount, args, probed)| {
        let mut container = json!({ "image": image, "volumeMounts": [{ "name": "data", "mountPath": mount }] });
        if let Some(args) = args {
            container["args"] = args;
        }
        if probed {
            container["livenessProbe"] = json!({ "tcpSocket": { "port": 1 } });
            container["env"] = json!([{ "name": "MYSQL_USER", "value": "a" }, { "name": "POSTGRES_USER", "value": "b" }]);
        }
        container
    });
    prop::collection::vec(one, 1..4).prop_map(|mut all| {
        for (number, container) in all.iter_mut().enumerate() {
            container["name"] = json!(format!("c{number}"));
        }
        all
    })
}

fn arbitrary_pods() -> impl Strategy<Value = Value> {
    let inits = prop::collection::vec(any::<bool>(), 0..3);
    (arbitrary_containers(), inits, any::<bool>(), prop::option::of(0_i64..3)).prop_map(|(containers, inits, own_raft, user)| {
        let mut pod = mysql_pod();
        pod["spec"]["containers"] = json!(containers);
        let sidecar = |(number, native): (usize, &bool)| {
            let mut container = json!({ "name": format!("i{number}"), "image": "busybox" });
            if *native {
                container["restartPolicy"] = json!("Always");
            }
            container
        };
        pod["spec"]["initContainers"] = inits.iter().enumerate().map(sidecar).collect();
        if own_raft {
            pod["spec"]["volumes"].as_array_mut().unwrap().push(json!({ "name": "regent-raft", "hostPath": { "path": "/r" } }));
        }
        if let Some(uid) = user {
            pod["spec"]["securityContext"] = json!({ "runAsUser": uid });
        }
        pod
    })
}

proptest! {
    #[test]
    fn injection_is_idempotent(pod in arbitrary_pods()) {
        if let Ok(first) = inject(&pod, KNOWN, &options()) {
            let once = apply(&pod, &first);
            let second = inject(&once, KNOWN, &options()).unwrap();
            prop_assert!(second.patch.is_empty(), "{}", json!(second.patch));
        }
    }

    #[test]
    fn other_containers_and_volumes_stay_as_they_were(pod in arbitrary_pods()) {
        if let Ok(first) = inject(&pod, KNOWN, &options()) {
            let once = apply(&pod, &first);
            let before = pod["spec"]["containers"].as_array().unwrap();
            let after = once["spec"]["containers"].as_array().unwrap();
            prop_assert_eq!(before.len(), after.len());
            // Ignores the mounts that mask the agent's directory.
            let unmasked = |mut container: Value| {
                let is_mask = |mount: &Value| mount["mountPath"].as_str().is_some_and(|path| path.ends_with("/regent-agent"));
                container["volumeMounts"].as_array_mut().unwrap().retain(|mount| !is_mask(mount));
                container
            };
            let changed = before.iter().zip(after).filter(|(before, after)| **before != unmasked((*after).clone())).count();
            prop_assert_eq!(changed, 1);
            for (list, added) in [("volumes", 5..=6), ("initContainers", 2..=2)] {
                let (before, after) = (pod["spec"][list].as_array().unwrap(), once["spec"][list].as_array().unwrap());
                prop_assert_eq!(&after[..before.len()], &before[..]);
                prop_assert!(added.contains(&(after.len() - before.len())));
            }
        }
    }

    #[test]
    fn every_refusal_has_a_message_and_a_reason_code(pod in arbitrary_pods()) {
        if let Err(refusal) = inject(&pod, KNOWN, &options()) {
            prop_assert!(refusal.to_string().len() > 40 && refusal.reason().chars().all(char::is_alphanumeric));
        }
    }
}
