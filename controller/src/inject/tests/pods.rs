//! The contents of injected pods.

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
        assert_eq!(server_command(&pod), [server], "{image}");
        for container in [database(&pod), agent(&pod)] {
            assert_eq!(container["securityContext"]["runAsUser"], uid, "{image}");
            assert_eq!(container["securityContext"]["runAsGroup"], uid, "{image}");
        }
        assert_eq!(pod["spec"]["securityContext"]["fsGroup"], uid, "{image}");
        assert_eq!(env(agent(&pod), "REGENT_DATA_DIR")["value"], format!("{mount}/regent/data"));
    }
}

#[test]
fn arguments_become_database_parameters() {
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
        assert_eq!(server_command(&after).len(), 1, "{args}");
    }
}

#[test]
fn explicit_server_command_keeps_its_path_port_and_data_directory() {
    let mut before = pod("mysql:8.4", "/data");
    before["spec"]["containers"][0]["command"] = json!(["/usr/sbin/mysqld"]);
    before["spec"]["containers"][0]["args"] = json!(["--datadir=/data/mysql", "--port=3307"]);
    let after = injected(&before);
    assert_eq!(server_command(&after), ["/usr/sbin/mysqld"]);
    assert_eq!(env(agent(&after), "REGENT_DATA_DIR")["value"], "/data/regent/data");
    assert_eq!(env(agent(&after), "REGENT_DB_PORT")["value"], "3307");
}

#[test]
fn agent_is_a_native_sidecar_after_the_users_init_containers() {
    let mut before = mysql_pod();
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
fn agent_probes_replace_the_database_probes_and_hooks() {
    let mut before = mysql_pod();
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
fn every_added_container_meets_the_restricted_pod_security_standard() {
    let after = injected(&mysql_pod());
    let containers = after["spec"]["initContainers"].as_array().unwrap().iter().chain([database(&after)]);
    for container in containers {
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
fn user_security_context_is_preserved() {
    let mut before = mysql_pod();
    before["spec"]["securityContext"] = json!({ "runAsUser": 1234, "fsGroup": 77, "fsGroupChangePolicy": "Always" });
    before["spec"]["containers"][0]["securityContext"] = json!({ "privileged": true, "capabilities": { "add": ["SYS_NICE"] } });
    let after = injected(&before);
    assert_eq!(after["spec"]["securityContext"], before["spec"]["securityContext"]);
    let context = &database(&after)["securityContext"];
    assert_eq!(context["capabilities"], json!({ "add": ["SYS_NICE"] }));
    // The API server rejects `privileged` with `allowPrivilegeEscalation: false`.
    assert!(context["allowPrivilegeEscalation"].is_null() && context["privileged"] == true);
    assert!(context["runAsUser"].is_null());
    assert_eq!(agent(&after)["securityContext"]["runAsUser"], 1234);
}

#[test]
fn termination_grace_period_is_raised_and_never_lowered() {
    let table = [(Value::Null, 120), (json!(30), 120), (json!(600), 600)];
    for (before, after) in table {
        let mut pod = mysql_pod();
        pod["spec"]["terminationGracePeriodSeconds"] = before;
        let injected = injected(&pod);
        assert_eq!(injected["spec"]["terminationGracePeriodSeconds"], after);
        assert_eq!(env(agent(&injected), "REGENT_GRACE_SECONDS")["value"], after.to_string());
    }
}

#[test]
fn dns_timeout_defaults_to_one_second() {
    let mut pod = mysql_pod();
    let defaults = json!([{ "name": "timeout", "value": "1" }, { "name": "attempts", "value": "5" }]);
    assert_eq!(injected(&pod)["spec"]["dnsConfig"]["options"], defaults);
    pod["spec"]["dnsConfig"] = json!({ "options": [{ "name": "ndots", "value": "2" }, { "name": "timeout", "value": "3" }] });
    let options = injected(&pod)["spec"]["dnsConfig"]["options"].clone();
    assert_eq!(
        (&options[1]["value"], &options[2]["name"], options.as_array().unwrap().len()),
        (&json!("3"), &json!("attempts"), 3)
    );
}

#[test]
fn ndots_is_raised_even_after_another_webhook_lowers_it() {
    let mut pod = mysql_pod();
    let dots = |pod: &Value| {
        let options = pod["spec"]["dnsConfig"]["options"].as_array().unwrap().clone();
        options.into_iter().find(|option| option["name"] == "ndots").map(|option| option["value"].clone())
    };
    assert_eq!(dots(&injected(&pod)), None, "the Kubernetes default of 5 is left alone");
    for (initial, expected) in [("1", "4"), ("5", "5")] {
        pod["spec"]["dnsConfig"] = json!({ "options": [{ "name": "ndots", "value": initial }] });
        assert_eq!(dots(&injected(&pod)), Some(json!(expected)));
    }
    let mut later = injected(&mysql_pod());
    later["spec"]["dnsConfig"] = json!({ "options": [{ "name": "ndots", "value": "1" }] });
    assert_eq!(dots(&injected(&later)), Some(json!("4")));
}

#[test]
fn binary_volume_is_marked_safe_to_evict() {
    let name = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
    let mut pod = mysql_pod();
    assert_eq!(injected(&pod)["metadata"]["annotations"][name], "regent-bin");
    pod["metadata"]["annotations"] = json!({ name: "tmp" });
    assert_eq!(injected(&pod)["metadata"]["annotations"][name], "tmp,regent-bin");
}

#[test]
fn cluster_name_comes_from_the_label_or_the_stateful_set() {
    let mut pod = mysql_pod();
    assert_eq!(injected(&pod)["metadata"]["labels"]["regent.dev/cluster"], "db");
    pod["metadata"]["labels"]["regent.dev/cluster"] = json!("orders");
    let after = injected(&pod);
    assert_eq!(env(agent(&after), "REGENT_CLUSTER")["value"], "orders");
    // regentctl needs the token file when it runs through `kubectl exec`.
    assert_eq!(env(agent(&after), "REGENTCTL_TOKEN_FILE")["value"], "/etc/regent/secret/token");
    let secret = after["spec"]["volumes"].as_array().unwrap().iter().find(|volume| volume["name"] == "regent-secret").unwrap();
    assert_eq!(secret["secret"], json!({ "secretName": "orders-regent", "defaultMode": 0o440 }));
}

#[test]
fn subdomain_defaults_to_the_peers_service() {
    let mut pod = mysql_pod();
    assert_eq!(env(agent(&injected(&pod)), "REGENT_SUBDOMAIN")["value"], "db-headless");
    pod["spec"].as_object_mut().unwrap().remove("subdomain");
    let after = injected(&pod);
    assert_eq!(after["spec"]["subdomain"], "db-peers");
    assert_eq!(env(agent(&after), "REGENT_SUBDOMAIN")["value"], "db-peers");
}

#[test]
fn raft_log_is_on_its_own_volume_or_on_the_data_volume() {
    let mounted = |pod: &Value| {
        let mounts = agent(pod)["volumeMounts"].as_array().unwrap().clone();
        mounts.into_iter().find(|mount| mount["mountPath"] == "/var/lib/regent").unwrap()
    };
    let mut pod = mysql_pod();
    assert_eq!(mounted(&injected(&pod)), json!({ "name": "data", "mountPath": "/var/lib/regent", "subPath": "regent-agent" }));
    pod["spec"]["volumes"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "name": "regent-raft", "persistentVolumeClaim": { "claimName": "raft-db-0" } }));
    assert_eq!(mounted(&injected(&pod)), json!({ "name": "regent-raft", "mountPath": "/var/lib/regent" }));
    assert!(!injected(&pod)["spec"]["initContainers"][0]["command"].as_array().unwrap().contains(&json!("--make")));
}

/// A read-only mount covers (masks) the agent's directory, so that the database server cannot change the agent's Raft state.
#[test]
fn agent_dir_is_masked_wherever_the_whole_volume_is_mounted() {
    let masked_paths = |pod: &Value| {
        let mounts = database(&injected(pod))["volumeMounts"].as_array().unwrap().clone();
        let masks = mounts.into_iter().filter(|mount| mount["name"] == "regent-bin" && mount["mountPath"] != "/regent-bin");
        masks.map(|mount| (mount["mountPath"].as_str().unwrap().to_owned(), mount["readOnly"] == true)).collect::<Vec<_>>()
    };
    let mut before = mysql_pod();
    let mount = before["spec"]["containers"][0]["volumeMounts"][0]["mountPath"].as_str().unwrap().to_owned();
    assert_eq!(masked_paths(&before), [(format!("{mount}/regent-agent"), true)]);
    let mounts = before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap();
    mounts.push(json!({ "name": "data", "mountPath": "/all/" }));
    mounts.push(json!({ "name": "data", "mountPath": "/part", "subPath": "part" }));
    assert_eq!(masked_paths(&before), [(format!("{mount}/regent-agent"), true), ("/all/regent-agent".to_owned(), true)]);
    let mut with_tar = before.clone();
    let tar = json!({ "name": "tar", "image": "tar:1", "securityContext": { "runAsUser": 999 },
        "volumeMounts": [{ "name": "data", "mountPath": "/all" }] });
    with_tar["spec"]["containers"].as_array_mut().unwrap().push(tar);
    let injection = inject(&with_tar, KNOWN, &options()).unwrap();
    let tar = &apply(&with_tar, &injection)["spec"]["containers"][1];
    assert_eq!(tar["volumeMounts"][1], json!({ "name": "regent-bin", "mountPath": "/all/regent-agent", "readOnly": true }));
    assert!(injection.warnings.iter().any(|text| text.contains("'tar' runs as the database's user")), "{:?}", injection.warnings);
    let raft = json!({ "name": "regent-raft", "persistentVolumeClaim": { "claimName": "raft-db-0" } });
    before["spec"]["volumes"].as_array_mut().unwrap().push(raft);
    assert!(masked_paths(&before).is_empty(), "the agent's directory is on the Raft volume");
}

#[test]
fn agent_dir_is_masked_in_sidecars_that_start_before_install() {
    let mut before = mysql_pod();
    let all = json!([{ "name": "data", "mountPath": "/all" }]);
    before["spec"]["initContainers"] = json!([
        { "name": "chown", "image": "busybox:1", "volumeMounts": all },
        { "name": "mesh", "image": "mesh:1", "restartPolicy": "Always" },
        { "name": "files", "image": "files:1", "restartPolicy": "Always", "volumeMounts": all },
        { "name": "later", "image": "busybox:1", "volumeMounts": all },
    ]);
    let after = injected(&before);
    let inits = after["spec"]["initContainers"].as_array().unwrap();
    let names: Vec<&Value> = inits.iter().map(|container| &container["name"]).collect();
    assert_eq!(names, ["chown", "mesh", "regent-folder", "files", "later", "regent-install", "regent-agent"]);
    assert_eq!(inits[2]["command"], json!(["/regent", "install", "--make", "/state/regent-agent", "/regent-bin/regent"]));
    assert_eq!(inits[3]["volumeMounts"][1], json!({ "name": "regent-bin", "mountPath": "/all/regent-agent", "readOnly": true }));
    // The agent's directory stays visible to init containers that are not sidecars, because they may need to chown the whole
    // volume to the database's user.
    for index in [0, 4] {
        assert_eq!(inits[index]["volumeMounts"], all, "{}", names[index]);
    }
    assert!(inject(&after, KNOWN, &options()).unwrap().patch.is_empty());
}

#[test]
fn shared_process_namespace_causes_a_warning() {
    let mut before = mysql_pod();
    before["spec"]["shareProcessNamespace"] = json!(true);
    let warnings = inject(&before, KNOWN, &options()).unwrap().warnings;
    assert!(warnings.iter().any(|text| text.contains("shareProcessNamespace")), "{warnings:?}");
}

#[test]
fn install_container_checks_for_existing_data_unless_disabled_by_annotation() {
    let install = |pod: &Value| injected(pod)["spec"]["initContainers"][0].clone();
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["volumeMounts"][0]["subPath"] = json!("mysql");
    let checking = install(&pod);
    assert_eq!(
        checking["command"],
        json!(["/regent", "install", "--volume", "/volume", "--make", "/state/regent-agent", "/regent-bin/regent"])
    );
    let volume = json!({ "name": "data", "mountPath": "/volume", "readOnly": true, "subPath": "mysql" });
    assert_eq!(checking["volumeMounts"][1], volume);
    assert_eq!(checking["volumeMounts"][2], json!({ "name": "data", "mountPath": "/state" }));
    pod["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "leave" });
    let leaving = install(&pod);
    assert_eq!(leaving["command"], json!(["/regent", "install", "--make", "/state/regent-agent", "/regent-bin/regent"]));
    assert_eq!(leaving["volumeMounts"].as_array().unwrap().len(), 2);
}

#[test]
fn api_token_needs_tls_by_default() {
    let mut pod = mysql_pod();
    assert_eq!(env(agent(&injected(&pod)), "REGENT_TOKEN_NEEDS_TLS")["value"], "true");
    pod["metadata"]["annotations"] = json!({ "regent.dev/token-needs-tls": "false" });
    assert_eq!(env(agent(&injected(&pod)), "REGENT_TOKEN_NEEDS_TLS")["value"], "false");
}

#[test]
fn only_the_agent_has_a_token_for_the_api_server() {
    let after = injected(&mysql_pod());
    let has_token = |container: &Value| {
        let mut mounts = container["volumeMounts"].as_array().unwrap().iter();
        mounts.any(|mount| mount["mountPath"] == "/var/run/secrets/kubernetes.io/serviceaccount")
    };
    assert!(has_token(agent(&after)));
    assert!(!has_token(database(&after)) && !has_token(&after["spec"]["initContainers"][0]));
}

#[test]
fn database_gets_no_service_account_token_unless_requested() {
    let path = "/var/run/secrets/kubernetes.io/serviceaccount";
    let mut before = mysql_pod();
    let token = json!({ "name": "kube-api-access-x", "mountPath": path, "readOnly": true });
    before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(token.clone());
    let token_mounts = |pod: &Value| {
        let mounts = database(&injected(pod))["volumeMounts"].as_array().unwrap().clone();
        mounts.into_iter().filter(|mount| mount["mountPath"] == path).collect::<Vec<_>>()
    };
    assert_eq!(token_mounts(&before), [json!({ "name": "regent-bin", "mountPath": path, "readOnly": true })]);
    before["spec"]["automountServiceAccountToken"] = json!(true);
    assert_eq!(token_mounts(&before), [token]);
}

#[test]
fn image_variables_are_passed_to_the_agent_unchanged() {
    let mut before = mysql_pod();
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
fn password_file_variable_is_ignored_if_its_path_only_shares_a_prefix_with_a_mount() {
    let mut pod = mysql_pod();
    let container = &mut pod["spec"]["containers"][0];
    container["env"] = json!([{ "name": "MYSQL_ROOT_PASSWORD_FILE", "value": "/secrets/root" }]);
    container["volumeMounts"].as_array_mut().unwrap().push(json!({ "name": "other", "mountPath": "/secret" }));
    assert!(env(agent(&injected(&pod)), "REGENT_ROOT_PASSWORD_FILE").is_null());
}

#[test]
fn image_variables_are_applied_or_cause_a_warning() {
    let mut before = mysql_pod();
    before["spec"]["containers"][0]["env"] = json!([
        { "name": "MYSQL_ROOT_HOST", "value": "localhost" }, { "name": "MYSQL_RANDOM_ROOT_PASSWORD", "value": "yes" },
    ]);
    let injection = inject(&before, KNOWN, &options()).unwrap();
    assert_eq!(env(agent(&apply(&before, &injection)), "REGENT_ROOT_HOST")["value"], "localhost");
    let expected = "MYSQL_RANDOM_ROOT_PASSWORD is ignored: a root account exists only if its password is set";
    assert_eq!(injection.warnings, [expected]);
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    before["spec"]["containers"][0]["env"] = json!([{ "name": "POSTGRES_INITDB_ARGS", "value": "--locale=de_DE.UTF-8" }]);
    assert_eq!(env(agent(&injected(&before)), "REGENT_INITDB_ARGS")["value"], "--locale=de_DE.UTF-8");
}

#[test]
fn ignored_lang_is_reported_unless_initdb_gets_a_locale() {
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    for (args, is_reported) in [("", true), ("--data-checksums", true), ("-k --lc-collate=de_DE", false), ("--locale=C", false)] {
        before["spec"]["containers"][0]["env"] =
            json!([{ "name": "LANG", "value": "de_DE.UTF-8" }, { "name": "POSTGRES_INITDB_ARGS", "value": args }]);
        let warnings = inject(&before, KNOWN, &options()).unwrap().warnings;
        assert_eq!(warnings.iter().any(|warning| warning.starts_with("LANG")), is_reported, "{args}");
    }
}

#[test]
fn image_variables_are_looked_up_in_env_from_sources() {
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    before["spec"]["containers"][0]["envFrom"] = json!([{ "secretRef": { "name": "shop" } }]);
    let after = injected(&before);
    let expected = json!({ "name": "shop", "key": "POSTGRES_PASSWORD", "optional": true });
    assert_eq!(env(agent(&after), "REGENT_APP_PASSWORD")["valueFrom"]["secretKeyRef"], expected);

    // Only the kubelet knows which source and variable name exist, so all are listed. The last entry with a value wins.
    let mut before = pod("mariadb:11.8", "/var/lib/mysql");
    let two = json!([{ "configMapRef": { "name": "plain" } }, { "secretRef": { "name": "shop" } }]);
    before["spec"]["containers"][0]["envFrom"] = two;
    let entries = agent(&injected(&before))["env"].as_array().unwrap().clone();
    let entries = entries.iter().filter(|entry| entry["name"] == "REGENT_ROOT_PASSWORD");
    let references: Vec<(String, String)> = entries
        .map(|entry| {
            let from = &entry["valueFrom"];
            let key = if from["secretKeyRef"].is_null() { &from["configMapKeyRef"] } else { &from["secretKeyRef"] };
            (key["name"].as_str().unwrap().to_owned(), key["key"].as_str().unwrap().to_owned())
        })
        .collect();
    let expected = [("plain", "MYSQL"), ("shop", "MYSQL"), ("plain", "MARIADB"), ("shop", "MARIADB")];
    assert_eq!(references, expected.map(|(name, family)| (name.to_owned(), format!("{family}_ROOT_PASSWORD"))));
}

#[test]
fn bitnami_chart_pod_is_injected() {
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
    assert_eq!(server_command(&after), ["/opt/bitnami/postgresql/bin/postgres"]);
    assert_eq!(env(agent(&after), "REGENT_DATA_DIR")["value"], "/bitnami/postgresql/regent/data");
    assert_eq!(env(agent(&after), "REGENT_APP_DATABASE")["value"], "shop");
    assert_eq!(env(agent(&after), "REGENT_APP_PASSWORD_FILE")["value"], "/opt/bitnami/postgresql/secrets/postgres-password");
    // UID 1001 has no name in the image and initdb needs one, so a passwd entry is added.
    assert_eq!(after["metadata"]["annotations"]["regent.dev/passwd"], "postgres:x:1001:1001::/:/bin/false");
    let passwd = json!({ "name": "regent-passwd", "mountPath": "/etc/passwd", "subPath": "passwd", "readOnly": true });
    assert!(database(&after)["volumeMounts"].as_array().unwrap().contains(&passwd));
    assert!(injection.warnings.iter().any(|text| text.contains("OnRootMismatch")));
}

#[test]
fn uid_unknown_to_the_postgres_image_gets_a_passwd_entry() {
    let passwd = |image: &str, uid: i64| {
        let mut before = pod(image, "/var/lib/postgresql/data");
        before["spec"]["securityContext"] = json!({ "runAsUser": uid });
        injected(&before)["metadata"]["annotations"]["regent.dev/passwd"].as_str().map(str::to_owned)
    };
    assert_eq!(passwd("postgres:17", 1234).as_deref(), Some("postgres:x:1234:0::/:/bin/false"));
    assert_eq!((passwd("postgres:17", 999), passwd("postgres:17-alpine", 70)), (None, None));
    let mut before = pod("postgres:17", "/var/lib/postgresql/data");
    before["spec"]["securityContext"] = json!({ "runAsUser": 1234 });
    let own = json!({ "name": "names", "mountPath": "/etc/passwd", "subPath": "passwd" });
    before["spec"]["containers"][0]["volumeMounts"].as_array_mut().unwrap().push(own);
    let after = injected(&before);
    let mounts = database(&after)["volumeMounts"].as_array().unwrap().iter();
    assert_eq!(mounts.filter(|mount| mount["mountPath"] == "/etc/passwd").count(), 1);
}

#[test]
fn custom_image_is_injected_by_its_annotations() {
    let mut before = pod("registry.example/acme/db:3", "/srv");
    before["metadata"]["annotations"] = json!({
        "regent.dev/engine": "mariadb", "regent.dev/entrypoint": "[\"/opt/db/mariadbd\"]", "regent.dev/data-dir": "/srv/db",
        "regent.dev/port": "4406", "regent.dev/settings": "{\"lease_ms\":5000}", "regent.dev/router-endpoint": "true",
        "regent.dev/server-settings": "{\"max_connections\":\"9\"}",
    });
    before["spec"]["containers"][0]["securityContext"] = json!({ "runAsUser": 50 });
    before["spec"]["containers"][0]["command"] = json!(["/bin/sh", "-c", "whatever"]);
    let after = injected(&before);
    assert_eq!(server_command(&after), ["/opt/db/mariadbd"]);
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
fn unknown_fields_of_a_newer_kubernetes_api_are_preserved() {
    let mut before = mysql_pod();
    before["spec"]["containers"][0]["fieldOfTheFuture"] = json!({ "a": 1 });
    before["spec"]["alsoNew"] = json!(true);
    let after = injected(&before);
    assert_eq!(database(&after)["fieldOfTheFuture"], json!({ "a": 1 }));
    assert_eq!(after["spec"]["alsoNew"], true);
}

#[test]
fn members_are_spread_across_nodes_unless_the_user_sets_anti_affinity() {
    let mut before = mysql_pod();
    assert_eq!(injected(&before)["spec"]["topologySpreadConstraints"][0]["whenUnsatisfiable"], "ScheduleAnyway");
    before["spec"]["affinity"] = json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [] } });
    assert!(injected(&before)["spec"]["topologySpreadConstraints"].is_null());
}

#[test]
fn unknown_annotation_causes_a_warning() {
    let mut before = mysql_pod();
    before["metadata"]["annotations"] = json!({ "regent.dev/entrypont": "[]" });
    let injection = inject(&before, KNOWN, &options()).unwrap();
    assert_eq!(injection.warnings, ["the annotation regent.dev/entrypont is unknown to Regent"]);
}

#[test]
fn init_connect_causes_a_warning_instead_of_a_refusal() {
    let mut before = mysql_pod();
    before["metadata"]["annotations"] = json!({ "regent.dev/server-settings": "{\"init_connect\":\"CALL audit.login()\"}" });
    let warnings = inject(&before, KNOWN, &options()).unwrap().warnings;
    assert!(warnings.iter().any(|text| text.contains("'init_connect' also runs for Regent's replicas")), "{warnings:?}");
}

#[test]
fn only_regents_scheduling_gate_is_removed() {
    let mut pod = mysql_pod();
    pod["spec"]["schedulingGates"] = json!([{ "name": "regent.dev/inject" }, { "name": "quota.example.com/wait" }]);
    assert_eq!(injected(&pod)["spec"]["schedulingGates"], json!([{ "name": "quota.example.com/wait" }]));
}

#[test]
fn arguments_for_regent_managed_parameters_are_passed_only_to_the_server_being_adopted() {
    let table = [
        ("postgres:17", "/var/lib/postgresql/data", json!(["-c", "config_file=/etc/pg/postgresql.conf", "-N", "200"])),
        ("mysql:8.4", "/var/lib/mysql", json!(["--defaults-file=/etc/db/my.cnf", "--log-bin", "--max-connections=200"])),
    ];
    for (image, mount, args) in table {
        let mut before = pod(image, mount);
        before["spec"]["containers"][0]["args"] = args.clone();
        assert!(inject(&before, KNOWN, &options()).is_err(), "a new cluster would ignore them");
        before["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "adopt" });
        let injection = inject(&before, KNOWN, &options()).unwrap();
        assert!(
            injection.warnings.iter().any(|text| text.contains("_file") && text.contains("only to the old server")),
            "{image}"
        );
        let after = apply(&before, &injection);
        let adopt = after["spec"]["initContainers"].as_array().unwrap().iter().find(|init| init["name"] == "regent-adopt");
        assert_eq!(env(adopt.unwrap(), "REGENT_OLD_ARGUMENTS")["value"], args.to_string());
        assert_eq!(env(agent(&after), "REGENT_SERVER_SETTINGS")["value"], r#"{"max_connections":"200"}"#);
        before["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "return" });
        assert_eq!(injected(&before)["spec"]["containers"][0]["args"], args);
    }
}
