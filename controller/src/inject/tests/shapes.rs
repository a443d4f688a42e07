//! What becomes of pods that are injected.

use super::*;

#[test]
fn official_images_are_started_without_their_entrypoint_as_their_own_user() {
    let table = [
        ("mysql:8.4", "/var/lib/mysql", "mysqld", 999),
        ("mariadb:11.8", "/var/lib/mysql", "mariadbd", 999),
        ("postgres:17", "/var/lib/postgresql/data", "postgres", 999),
        ("postgres:17-alpine", "/var/lib/postgresql/data", "postgres", 70),
        ("percona/percona-server:8.4", "/var/lib/mysql", "mysqld", 1001),
        ("percona/percona-distribution-postgresql:17", "/data/db", "postgres", 26),
    ];
    for (image, mount, server, uid) in table {
        let pod = injected(&pod(image, mount));
        assert_eq!(program(&pod), [server], "{image}");
        for container in [database(&pod), agent(&pod)] {
            assert_eq!(container["securityContext"]["runAsUser"], uid, "{image}");
            assert_eq!(container["securityContext"]["runAsGroup"], uid, "{image}");
        }
        assert_eq!(pod["spec"]["securityContext"]["fsGroup"], uid, "{image}");
        assert_eq!(env(agent(&pod), "REGENT_DATA_DIR")["value"], format!("{mount}/regent/data"));
    }
}

#[test]
fn arguments_become_settings_of_the_server() {
    let table: [(&str, &str, Value, Value); 5] = [
        (
            "mysql:8.4",
            "/var/lib/mysql",
            json!(["--max-connections=500", "--skip-name-resolve"]),
            json!({ "max_connections": "500", "skip_name_resolve": "ON" }),
        ),
        (
            "mysql:8.4",
            "/var/lib/mysql",
            json!(["mysqld", "--max_connections", "500", "--user=mysql"]),
            json!({ "max_connections": "500" }),
        ),
        (
            "mariadb:11",
            "/var/lib/mysql",
            json!(["mariadbd", "--character-set-server=utf8mb4"]),
            json!({ "character_set_server": "utf8mb4" }),
        ),
        (
            "postgres:17",
            "/var/lib/postgresql/data",
            json!(["postgres", "-c", "work_mem=8MB", "-cjit=off", "-N", "200"]),
            json!({ "work_mem": "8MB", "jit": "off", "max_connections": "200" }),
        ),
        (
            "postgres:17",
            "/var/lib/postgresql/data",
            json!(["docker-entrypoint.sh", "-c", "shared_preload_libraries=pg_stat_statements"]),
            json!({ "shared_preload_libraries": "pg_stat_statements" }),
        ),
    ];
    for (image, mount, args, settings) in table {
        let mut before = pod(image, mount);
        before["spec"]["containers"][0]["args"] = args.clone();
        let after = injected(&before);
        let found: Value = serde_json::from_str(env(agent(&after), "REGENT_SERVER_SETTINGS")["value"].as_str().unwrap()).unwrap();
        assert_eq!(found, settings, "{args}");
        assert!(database(&after)["args"].is_null(), "{args}");
        assert_eq!(program(&after).len(), 1, "{args}");
    }
}

#[test]
fn a_command_that_is_the_server_keeps_its_path_port_and_data_directory() {
    let mut before = pod("mysql:8.4", "/data");
    before["spec"]["containers"][0]["command"] = json!(["/usr/sbin/mysqld"]);
    before["spec"]["containers"][0]["args"] = json!(["--datadir=/data/mysql", "--port=3307"]);
    let after = injected(&before);
    assert_eq!(program(&after), ["/usr/sbin/mysqld"]);
    assert_eq!(env(agent(&after), "REGENT_DATA_DIR")["value"], "/data/regent/data");
    assert_eq!(env(agent(&after), "REGENT_DB_PORT")["value"], "3307");
}

#[test]
fn the_agent_is_a_native_sidecar_behind_the_users_own_init_containers_and_sidecars() {
    let mut before = mysql();
    before["spec"]["initContainers"] = json!([
        { "name": "mesh", "image": "mesh:1", "restartPolicy": "Always" },
        { "name": "chown", "image": "busybox:1", "command": ["chown", "-R", "999", "/data"] },
    ]);
    before["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "exporter", "image": "prom/mysqld-exporter:1", "args": ["--x"] }));
    let after = injected(&before);
    let names: Vec<&Value> =
        after["spec"]["initContainers"].as_array().unwrap().iter().map(|container| &container["name"]).collect();
    assert_eq!(names, ["mesh", "chown", "regent-install", "regent-agent"]);
    assert_eq!(agent(&after)["restartPolicy"], "Always");
    assert_eq!(after["spec"]["containers"][1], before["spec"]["containers"][1]);
    assert_eq!(after["spec"]["initContainers"][0], before["spec"]["initContainers"][0]);
}

#[test]
fn probes_and_hooks_of_the_database_give_way_and_the_agent_has_its_own() {
    let mut before = mysql();
    for field in ["livenessProbe", "readinessProbe", "startupProbe"] {
        before["spec"]["containers"][0][field] = json!({ "exec": { "command": ["mysqladmin", "ping"] } });
    }
    before["spec"]["containers"][0]["lifecycle"] = json!({ "preStop": { "exec": { "command": ["mysqladmin", "shutdown"] } } });
    let injection = inject(&before, KNOWN, &options()).unwrap();
    let after = apply(&before, &injection);
    for field in ["livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
        assert!(database(&after)[field].is_null(), "{field}");
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        assert_eq!(agent(&after)[probe]["httpGet"], json!({ "path": "/liveness", "port": 8008, "scheme": "HTTP" }), "{probe}");
    }
    assert!(injection.warnings.iter().any(|text| text.contains("probes and lifecycle hooks")), "{:?}", injection.warnings);
}

#[test]
fn every_added_container_satisfies_the_restricted_standard() {
    let after = injected(&mysql());
    let ours = after["spec"]["initContainers"].as_array().unwrap().iter().chain([database(&after)]);
    for container in ours {
        let context = &container["securityContext"];
        assert_eq!(context["runAsNonRoot"], true);
        assert_eq!(context["allowPrivilegeEscalation"], false);
        assert_eq!(context["capabilities"]["drop"], json!(["ALL"]));
        assert_eq!(context["seccompProfile"]["type"], "RuntimeDefault");
    }
    for container in after["spec"]["initContainers"].as_array().unwrap() {
        assert_eq!(container["securityContext"]["readOnlyRootFilesystem"], true);
        assert!(container["resources"]["limits"]["memory"].is_string() && container["resources"]["requests"]["cpu"].is_string());
    }
}

#[test]
fn what_the_user_says_about_security_stays() {
    let mut before = mysql();
    before["spec"]["securityContext"] = json!({ "runAsUser": 1234, "fsGroup": 77, "fsGroupChangePolicy": "Always" });
    before["spec"]["containers"][0]["securityContext"] = json!({ "privileged": true, "capabilities": { "add": ["SYS_NICE"] } });
    let after = injected(&before);
    assert_eq!(after["spec"]["securityContext"], before["spec"]["securityContext"]);
    let context = &database(&after)["securityContext"];
    assert_eq!(context["capabilities"], json!({ "add": ["SYS_NICE"] }));
    // The API server refuses this pair.
    assert!(context["allowPrivilegeEscalation"].is_null() && context["privileged"] == true);
    assert!(context["runAsUser"].is_null());
    assert_eq!(agent(&after)["securityContext"]["runAsUser"], 1234);
}

#[test]
fn grace_is_raised_and_never_lowered() {
    let table = [(Value::Null, 120), (json!(30), 120), (json!(600), 600)];
    for (before, after) in table {
        let mut pod = mysql();
        pod["spec"]["terminationGracePeriodSeconds"] = before;
        let injected = injected(&pod);
        assert_eq!(injected["spec"]["terminationGracePeriodSeconds"], after);
        assert_eq!(env(agent(&injected), "REGENT_GRACE_SECONDS")["value"], after.to_string());
    }
}

#[test]
fn a_name_is_looked_up_again_after_a_second_unless_the_user_says_otherwise() {
    let mut pod = mysql();
    let both = json!([{ "name": "timeout", "value": "1" }, { "name": "attempts", "value": "5" }]);
    assert_eq!(injected(&pod)["spec"]["dnsConfig"]["options"], both);
    pod["spec"]["dnsConfig"] = json!({ "options": [{ "name": "ndots", "value": "2" }, { "name": "timeout", "value": "3" }] });
    let options = injected(&pod)["spec"]["dnsConfig"]["options"].clone();
    assert_eq!(
        (&options[1]["value"], &options[2]["name"], options.as_array().unwrap().len()),
        (&json!("3"), &json!("attempts"), 3)
    );
}

#[test]
fn a_members_name_is_completed_whatever_the_pod_or_another_webhook_says() {
    let mut pod = mysql();
    let dots = |pod: &Value| {
        let options = pod["spec"]["dnsConfig"]["options"].as_array().unwrap().clone();
        options.into_iter().find(|option| option["name"] == "ndots").map(|option| option["value"].clone())
    };
    assert_eq!(dots(&injected(&pod)), None, "Kubernetes has 5");
    for (theirs, wanted) in [("1", "4"), ("5", "5")] {
        pod["spec"]["dnsConfig"] = json!({ "options": [{ "name": "ndots", "value": theirs }] });
        assert_eq!(dots(&injected(&pod)), Some(json!(wanted)));
    }
    let mut later = injected(&mysql());
    later["spec"]["dnsConfig"] = json!({ "options": [{ "name": "ndots", "value": "1" }] });
    assert_eq!(dots(&injected(&later)), Some(json!("4")));
}

#[test]
fn an_autoscaler_may_take_the_node_away() {
    let name = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
    let mut pod = mysql();
    assert_eq!(injected(&pod)["metadata"]["annotations"][name], "regent-bin");
    pod["metadata"]["annotations"] = json!({ name: "tmp" });
    assert_eq!(injected(&pod)["metadata"]["annotations"][name], "tmp,regent-bin");
}

#[test]
fn the_cluster_is_the_label_or_else_the_stateful_set() {
    let mut pod = mysql();
    assert_eq!(injected(&pod)["metadata"]["labels"]["regent.dev/cluster"], "db");
    pod["metadata"]["labels"]["regent.dev/cluster"] = json!("orders");
    let after = injected(&pod);
    assert_eq!(env(agent(&after), "REGENT_CLUSTER")["value"], "orders");
    // For regentctl by `kubectl exec`.
    assert_eq!(env(agent(&after), "REGENTCTL_TOKEN_FILE")["value"], "/etc/regent/secret/token");
    let secret = after["spec"]["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == "regent-secret").unwrap();
    assert_eq!(secret["secret"], json!({ "secretName": "orders-regent", "defaultMode": 0o440 }));
}

#[test]
fn a_pod_without_subdomain_gets_the_service_of_the_peers() {
    let mut pod = mysql();
    assert_eq!(env(agent(&injected(&pod)), "REGENT_SUBDOMAIN")["value"], "db-headless");
    pod["spec"].as_object_mut().unwrap().remove("subdomain");
    let after = injected(&pod);
    assert_eq!(after["spec"]["subdomain"], "db-peers");
    assert_eq!(env(agent(&after), "REGENT_SUBDOMAIN")["value"], "db-peers");
}

#[test]
fn the_raft_log_lies_on_its_own_volume_or_beside_the_data() {
    let mounted = |pod: &Value| {
        let mounts = agent(pod)["volumeMounts"].as_array().unwrap().clone();
        mounts.into_iter().find(|mount| mount["mountPath"] == "/var/lib/regent").unwrap()
    };
    let mut pod = mysql();
    assert_eq!(mounted(&injected(&pod)), json!({ "name": "data", "mountPath": "/var/lib/regent", "subPath": "regent-agent" }));
    pod["spec"]["volumes"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "regent-raft", "persistentVolumeClaim": { "claimName": "raft-db-0" } }));
    assert_eq!(mounted(&injected(&pod)), json!({ "name": "regent-raft", "mountPath": "/var/lib/regent" }));
    assert!(!injected(&pod)["spec"]["initContainers"][0]["command"].as_array().unwrap().contains(&json!("--make")));
}

/// What members have promised one another is not the server's to change.
#[test]
fn the_agents_folder_is_hidden_wherever_a_container_sees_the_whole_volume() {
    let hidden = |pod: &Value| {
        let mounts = database(&injected(pod))["volumeMounts"].as_array().unwrap().clone();
        let over = mounts.into_iter().filter(|mount| mount["name"] == "regent-bin" && mount["mountPath"] != "/regent-bin");
        over.map(|mount| (mount["mountPath"].as_str().unwrap().to_owned(), mount["readOnly"] == true)).collect::<Vec<_>>()
    };
    let mut before = mysql();
    let mount = before["spec"]["containers"][0]["volumeMounts"][0]["mountPath"].as_str().unwrap().to_owned();
    assert_eq!(hidden(&before), [(format!("{mount}/regent-agent"), true)]);
    let mounts = before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap();
    mounts.push(json!({ "name": "data", "mountPath": "/all/" }));
    mounts.push(json!({ "name": "data", "mountPath": "/part", "subPath": "part" }));
    assert_eq!(hidden(&before), [(format!("{mount}/regent-agent"), true), ("/all/regent-agent".to_owned(), true)]);
    let mut beside = before.clone();
    let tar = json!({ "name": "tar", "image": "tar:1", "securityContext": { "runAsUser": 999 },
        "volumeMounts": [{ "name": "data", "mountPath": "/all" }] });
    beside["spec"]["containers"].as_array_mut().unwrap().push(tar);
    let injection = inject(&beside, KNOWN, &options()).unwrap();
    let tar = &apply(&beside, &injection)["spec"]["containers"][1];
    assert_eq!(tar["volumeMounts"][1], json!({ "name": "regent-bin", "mountPath": "/all/regent-agent", "readOnly": true }));
    assert!(injection.warnings.iter().any(|text| text.contains("'tar' runs as the database's user")), "{:?}", injection.warnings);
    let raft = json!({ "name": "regent-raft", "persistentVolumeClaim": { "claimName": "raft-db-0" } });
    before["spec"]["volumes"].as_array_mut().unwrap().push(raft);
    assert!(hidden(&before).is_empty(), "it lies elsewhere");
}

#[test]
fn a_sidecar_that_starts_before_the_agents_folder_is_made_does_not_see_it_either() {
    let mut before = mysql();
    let all = json!([{ "name": "data", "mountPath": "/all" }]);
    before["spec"]["initContainers"] = json!([
        { "name": "chown", "image": "busybox:1", "volumeMounts": all },
        { "name": "mesh", "image": "mesh:1", "restartPolicy": "Always" },
        { "name": "files", "image": "files:1", "restartPolicy": "Always", "volumeMounts": all },
        { "name": "later", "image": "busybox:1", "volumeMounts": all },
    ]);
    let after = injected(&before);
    let first = after["spec"]["initContainers"].as_array().unwrap();
    let names: Vec<&Value> = first.iter().map(|container| &container["name"]).collect();
    assert_eq!(names, ["chown", "mesh", "regent-folder", "files", "later", "regent-install", "regent-agent"]);
    assert_eq!(first[2]["command"], json!(["/regent", "install", "--make", "/state/regent-agent", "/regent-bin/regent"]));
    assert_eq!(first[3]["volumeMounts"][1], json!({ "name": "regent-bin", "mountPath": "/all/regent-agent", "readOnly": true }));
    // They may have to give the whole volume to the database's user.
    for place in [0, 4] {
        assert_eq!(first[place]["volumeMounts"], all, "{}", names[place]);
    }
    assert!(inject(&after, KNOWN, &options()).unwrap().patch.is_empty());
}

#[test]
fn a_pod_whose_containers_see_each_others_processes_is_warned() {
    let mut before = mysql();
    before["spec"]["shareProcessNamespace"] = json!(true);
    let warnings = inject(&before, KNOWN, &options()).unwrap().warnings;
    assert!(warnings.iter().any(|text| text.contains("shareProcessNamespace")), "{warnings:?}");
}

#[test]
fn a_volume_is_searched_for_a_database_of_the_users_unless_it_may_be_left() {
    let install = |pod: &Value| injected(pod)["spec"]["initContainers"][0].clone();
    let mut pod = mysql();
    pod["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!("mysql");
    let searches = install(&pod);
    assert_eq!(
        searches["command"],
        json!(["/regent", "install", "--volume", "/volume", "--make", "/state/regent-agent", "/regent-bin/regent"])
    );
    let volume = json!({ "name": "data", "mountPath": "/volume", "readOnly": true, "subPath": "mysql" });
    assert_eq!(searches["volumeMounts"][1], volume);
    assert_eq!(searches["volumeMounts"][2], json!({ "name": "data", "mountPath": "/state" }));
    pod["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "leave" });
    let leaves = install(&pod);
    assert_eq!(leaves["command"], json!(["/regent", "install", "--make", "/state/regent-agent", "/regent-bin/regent"]));
    assert_eq!(leaves["volumeMounts"].as_array().unwrap().len(), 2);
}

#[test]
fn the_token_of_the_api_needs_tls_unless_somebody_says_otherwise() {
    let mut pod = mysql();
    assert_eq!(env(agent(&injected(&pod)), "REGENT_TOKEN_NEEDS_TLS")["value"], "true");
    pod["metadata"]["annotations"] = json!({ "regent.dev/token-needs-tls": "false" });
    assert_eq!(env(agent(&injected(&pod)), "REGENT_TOKEN_NEEDS_TLS")["value"], "false");
}

#[test]
fn only_the_agent_has_a_token_for_the_api_server() {
    let after = injected(&mysql());
    let has = |container: &Value| {
        let mut mounts = container["volumeMounts"].as_array().unwrap().iter();
        mounts.any(|mount| mount["mountPath"] == "/var/run/secrets/kubernetes.io/serviceaccount")
    };
    assert!(has(agent(&after)));
    assert!(!has(database(&after)) && !has(&after["spec"]["initContainers"][0]));
}

#[test]
fn the_token_that_kubernetes_gives_every_container_is_not_the_databases_unless_people_say_so() {
    let place = "/var/run/secrets/kubernetes.io/serviceaccount";
    let mut before = mysql();
    let token = json!({ "name": "kube-api-access-x", "mountPath": place, "readOnly": true });
    before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(token.clone());
    let there = |pod: &Value| {
        let mounts = database(&injected(pod))["volumeMounts"].as_array().unwrap().clone();
        mounts.into_iter().filter(|mount| mount["mountPath"] == place).collect::<Vec<_>>()
    };
    assert_eq!(there(&before), [json!({ "name": "regent-bin", "mountPath": place, "readOnly": true })]);
    before["spec"]["automountServiceAccountToken"] = json!(true);
    assert_eq!(there(&before), [token]);
}

#[test]
fn the_images_variables_are_handed_to_the_agent_as_they_are_given() {
    let mut before = mysql();
    before["spec"]["containers"][0]["env"] = json!([
        { "name": "MYSQL_USER", "value": "shop" },
        { "name": "MYSQL_PASSWORD", "valueFrom": { "secretKeyRef": { "name": "shop", "key": "password" } } },
        { "name": "MYSQL_ROOT_PASSWORD_FILE", "value": "/secrets/root" },
        { "name": "MYSQL_DATABASE", "value": "" },
    ]);
    let mounts = before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap();
    mounts.push(json!({ "name": "secrets", "mountPath": "/secrets" }));
    mounts.push(json!({ "name": "init", "mountPath": "/docker-entrypoint-initdb.d" }));
    let after = injected(&before);
    let agent = agent(&after);
    assert_eq!(env(agent, "REGENT_APP_USER"), &json!({ "name": "REGENT_APP_USER", "value": "shop" }));
    assert_eq!(env(agent, "REGENT_APP_PASSWORD")["valueFrom"]["secretKeyRef"], json!({ "name": "shop", "key": "password" }));
    assert_eq!(env(agent, "REGENT_ROOT_PASSWORD_FILE")["value"], "/secrets/root");
    assert!(env(agent, "REGENT_APP_DATABASE").is_null());
    assert_eq!(env(agent, "REGENT_INIT_SCRIPTS")["value"], "/docker-entrypoint-initdb.d");
    let mount = |name: &str| agent["volumeMounts"].as_array().unwrap().iter().find(|mount| mount["name"] == name);
    assert_eq!(mount("secrets").unwrap()["readOnly"], true);
    assert!(mount("init").is_none(), "the scripts run in the database's container");
    assert_eq!(database(&after)["env"], before["spec"]["containers"][0]["env"]);
}

#[test]
fn variables_of_the_images_are_obeyed_or_named() {
    let mut before = mysql();
    before["spec"]["containers"][0]["env"] = json!([
        { "name": "MYSQL_ROOT_HOST", "value": "localhost" }, { "name": "MYSQL_RANDOM_ROOT_PASSWORD", "value": "yes" },
    ]);
    let injection = inject(&before, KNOWN, &options()).unwrap();
    assert_eq!(env(agent(&apply(&before, &injection)), "REGENT_ROOT_HOST")["value"], "localhost");
    let wanted = "MYSQL_RANDOM_ROOT_PASSWORD is ignored: a root account exists only if its password is set";
    assert_eq!(injection.warnings, [wanted]);
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    before["spec"]["containers"][0]["env"] = json!([{ "name": "POSTGRES_INITDB_ARGS", "value": "--locale=de_DE.UTF-8" }]);
    assert_eq!(env(agent(&injected(&before)), "REGENT_INITDB_ARGS")["value"], "--locale=de_DE.UTF-8");
}

#[test]
fn a_secret_taken_as_a_whole_is_asked_for_the_image_s_variables() {
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    before["spec"]["containers"][0]["envFrom"] = json!([{ "secretRef": { "name": "shop" } }]);
    let after = injected(&before);
    let wanted = json!({ "name": "shop", "key": "POSTGRES_PASSWORD", "optional": true });
    assert_eq!(env(agent(&after), "REGENT_APP_PASSWORD")["valueFrom"]["secretKeyRef"], wanted);

    // Which of several has it, and by which spelling, is for the kubelet to find: of one name the last that has a value counts.
    let mut before = pod("mariadb:11.8", "/var/lib/mysql");
    let two = json!([{ "configMapRef": { "name": "plain" } }, { "secretRef": { "name": "shop" } }]);
    before["spec"]["containers"][0]["envFrom"] = two;
    let entries = agent(&injected(&before))["env"].as_array().unwrap().clone();
    let entries = entries.iter().filter(|entry| entry["name"] == "REGENT_ROOT_PASSWORD");
    let asked: Vec<(String, String)> = entries
        .map(|entry| {
            let from = &entry["valueFrom"];
            let key = if from["secretKeyRef"].is_null() { &from["configMapKeyRef"] } else { &from["secretKeyRef"] };
            (key["name"].as_str().unwrap().to_owned(), key["key"].as_str().unwrap().to_owned())
        })
        .collect();
    let wanted = [("plain", "MYSQL"), ("shop", "MYSQL"), ("plain", "MARIADB"), ("shop", "MARIADB")];
    assert_eq!(asked, wanted.map(|(name, family)| (name.to_owned(), format!("{family}_ROOT_PASSWORD"))));
}

#[test]
fn a_pod_as_bitnamis_chart_makes_it_is_injected() {
    let mut before = pod("docker.io/bitnami/postgresql:17.2.0-debian-12-r3", "/bitnami/postgresql");
    before["spec"]["securityContext"] =
        json!({ "fsGroup": 1001, "fsGroupChangePolicy": "Always", "supplementalGroups": [], "sysctls": [] });
    let container = &mut before["spec"]["containers"][0];
    container["securityContext"] = json!({ "runAsUser": 1001, "runAsGroup": 1001, "runAsNonRoot": true, "readOnlyRootFilesystem": true,
        "allowPrivilegeEscalation": false, "privileged": false, "capabilities": { "drop": ["ALL"] }, "seccompProfile": { "type": "RuntimeDefault" } });
    container["env"] = json!([
        { "name": "POSTGRESQL_PORT_NUMBER", "value": "5432" },
        { "name": "POSTGRESQL_VOLUME_DIR", "value": "/bitnami/postgresql" },
        { "name": "PGDATA", "value": "/bitnami/postgresql/data" },
        { "name": "POSTGRES_PASSWORD_FILE", "value": "/opt/bitnami/postgresql/secrets/postgres-password" },
        { "name": "POSTGRES_DATABASE", "value": "shop" },
    ]);
    container["livenessProbe"] = json!({ "exec": { "command": ["/bin/sh", "-c", "exec pg_isready"] } });
    container["volumeMounts"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "postgresql-password", "mountPath": "/opt/bitnami/postgresql/secrets/" }));
    before["spec"]["volumes"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "postgresql-password", "secret": { "secretName": "db-postgresql" } }));
    let injection = inject(&before, KNOWN, &options()).unwrap();
    let after = apply(&before, &injection);
    // With Always the kubelet opens the data directory to the group, and PostgreSQL does not start again.
    assert_eq!(after["spec"]["securityContext"]["fsGroupChangePolicy"], "OnRootMismatch");
    assert_eq!(program(&after), ["/opt/bitnami/postgresql/bin/postgres"]);
    assert_eq!(env(agent(&after), "REGENT_DATA_DIR")["value"], "/bitnami/postgresql/regent/data");
    assert_eq!(env(agent(&after), "REGENT_APP_DATABASE")["value"], "shop");
    assert_eq!(env(agent(&after), "REGENT_APP_PASSWORD_FILE")["value"], "/opt/bitnami/postgresql/secrets/postgres-password");
    // The user 1001 has no name in the image, and initdb wants one.
    assert_eq!(after["metadata"]["annotations"]["regent.dev/passwd"], "postgres:x:1001:1001::/:/bin/false");
    let names = json!({ "name": "regent-passwd", "mountPath": "/etc/passwd", "subPath": "passwd", "readOnly": true });
    assert!(database(&after)["volumeMounts"].as_array().unwrap().contains(&names));
    assert!(injection.warnings.iter().any(|text| text.contains("OnRootMismatch")));
}

#[test]
fn a_user_that_the_image_of_postgresql_does_not_know_gets_a_name() {
    let named = |image: &str, uid: i64| {
        let mut before = pod(image, "/var/lib/postgresql/data");
        before["spec"]["securityContext"] = json!({ "runAsUser": uid });
        injected(&before)["metadata"]["annotations"]["regent.dev/passwd"].as_str().map(str::to_owned)
    };
    assert_eq!(named("postgres:17", 1234).as_deref(), Some("postgres:x:1234:0::/:/bin/false"));
    assert_eq!((named("postgres:17", 999), named("postgres:17-alpine", 70)), (None, None));
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    before["spec"]["securityContext"] = json!({ "runAsUser": 1234 });
    let own = json!({ "name": "names", "mountPath": "/etc/passwd", "subPath": "passwd" });
    before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(own);
    let after = injected(&before);
    let mounts = database(&after)["volumeMounts"].as_array().unwrap().iter();
    assert_eq!(mounts.filter(|mount| mount["mountPath"] == "/etc/passwd").count(), 1);
}

#[test]
fn an_image_of_your_own_is_injected_by_its_annotations() {
    let mut before = pod("registry.example/acme/db:3", "/srv");
    before["metadata"]["annotations"] = json!({
        "regent.dev/engine": "mariadb", "regent.dev/entrypoint": "[\"/opt/db/mariadbd\"]", "regent.dev/data-dir": "/srv/db",
        "regent.dev/port": "4406", "regent.dev/settings": "{\"lease_ms\":5000}", "regent.dev/router-endpoint": "true",
        "regent.dev/server-settings": "{\"max_connections\":\"9\"}",
    });
    before["spec"]["containers"][0]["securityContext"] = json!({ "runAsUser": 50 });
    before["spec"]["containers"][0]["command"] = json!(["/bin/sh", "-c", "whatever"]);
    let after = injected(&before);
    assert_eq!(program(&after), ["/opt/db/mariadbd"]);
    for (name, value) in [
        ("REGENT_ENGINE", "mariadb"),
        ("REGENT_DATA_DIR", "/srv/regent/data"),
        ("REGENT_DB_PORT", "4406"),
        ("REGENT_SETTINGS", "{\"lease_ms\":5000}"),
        ("REGENT_SLICE_PORT", "router"),
        ("REGENT_SERVER_SETTINGS", "{\"max_connections\":\"9\"}"),
    ] {
        assert_eq!(env(agent(&after), name)["value"], value, "{name}");
    }
}

#[test]
fn fields_of_a_newer_api_survive() {
    let mut before = mysql();
    before["spec"]["containers"][0]["fieldOfTheFuture"] = json!({ "a": 1 });
    before["spec"]["alsoNew"] = json!(true);
    let after = injected(&before);
    assert_eq!(database(&after)["fieldOfTheFuture"], json!({ "a": 1 }));
    assert_eq!(after["spec"]["alsoNew"], true);
}

#[test]
fn members_are_spread_unless_the_user_has_a_rule() {
    let mut before = mysql();
    assert_eq!(injected(&before)["spec"]["topologySpreadConstraints"][0]["whenUnsatisfiable"], "ScheduleAnyway");
    before["spec"]["affinity"] = json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [] } });
    assert!(injected(&before)["spec"]["topologySpreadConstraints"].is_null());
}

#[test]
fn a_misspelt_annotation_is_told() {
    let mut before = mysql();
    before["metadata"]["annotations"] = json!({ "regent.dev/entrypont": "[]" });
    let injection = inject(&before, KNOWN, &options()).unwrap();
    assert_eq!(injection.warnings, ["the annotation regent.dev/entrypont is unknown to Regent"]);
}

#[test]
fn sql_that_would_shut_replicas_out_keeps_no_pod_from_coming_back() {
    let mut before = mysql();
    before["metadata"]["annotations"] = json!({ "regent.dev/server-settings": "{\"init_connect\":\"CALL audit.login()\"}" });
    let warnings = inject(&before, KNOWN, &options()).unwrap().warnings;
    assert!(warnings.iter().any(|text| text.contains("'init_connect' also runs for Regent's replicas")), "{warnings:?}");
}

#[test]
fn the_gate_that_keeps_a_pod_from_running_without_regent_goes_and_others_stay() {
    let mut pod = mysql();
    pod["spec"]["schedulingGates"] = json!([{ "name": "regent.dev/inject" }, { "name": "quota.example.com/wait" }]);
    assert_eq!(injected(&pod)["spec"]["schedulingGates"], json!([{ "name": "quota.example.com/wait" }]));
}

#[test]
fn a_server_that_is_adopted_keeps_the_arguments_that_are_regents_own_and_nobody_else_gets_them() {
    let table = [
        ("postgres:17", "/var/lib/postgresql/data", json!(["-c", "config_file=/etc/pg/postgresql.conf", "-N", "200"])),
        ("mysql:8.4", "/var/lib/mysql", json!(["--defaults-file=/etc/db/my.cnf", "--log-bin", "--max-connections=200"])),
    ];
    for (image, mount, args) in table {
        let mut before = pod(image, mount);
        before["spec"]["containers"][0]["args"] = args.clone();
        assert!(inject(&before, KNOWN, &options()).is_err(), "a new cluster would not do what they say");
        before["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "adopt" });
        let injection = inject(&before, KNOWN, &options()).unwrap();
        assert!(
            injection.warnings.iter().any(|text| text.contains("_file") && text.contains("only to the old server")),
            "{image}"
        );
        let after = apply(&before, &injection);
        let adopts = after["spec"]["initContainers"].as_array().unwrap().iter().find(|first| first["name"] == "regent-adopt");
        assert_eq!(env(adopts.unwrap(), "REGENT_OLD_ARGUMENTS")["value"], args.to_string());
        assert_eq!(env(agent(&after), "REGENT_SERVER_SETTINGS")["value"], r#"{"max_connections":"200"}"#);
        before["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "return" });
        assert_eq!(injected(&before)["spec"]["containers"][0]["args"], args);
    }
}
