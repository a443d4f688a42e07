//! A cluster's Secret on its way through `regentctl`, as `kubectl get` gives it and `kubectl replace` takes it.

#[allow(dead_code, reason = "little of it is needed here")]
#[path = "../../api/tests/support/fake.rs"]
mod fake;

use std::io::Write as _;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fake::Fake;
use regent_api::{Api, ApiOptions, Metrics};
use regent_core::view::CertificateView;
use serde_json::{Value, json};

/// Runs a command on the Secret.
fn pass(address: &str, command: &[&str], secret: &Value) -> Output {
    let mut child = Command::new(env!("CARGO_BIN_EXE_regentctl"))
        .args(["--address", address])
        .args(command)
        .args(["--secret", "--yes"])
        .env("HOME", "/nowhere")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("regentctl starts");
    // It may refuse before it has read everything.
    let _refused = child.stdin.take().expect("stdin").write_all(secret.to_string().as_bytes());
    child.wait_with_output().expect("regentctl runs")
}

fn changed(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("a Secret and nothing else")
}

fn text(secret: &Value, name: &str) -> String {
    let bytes = STANDARD.decode(secret["data"][name].as_str().expect("a value")).expect("base64");
    String::from_utf8(bytes).expect("text")
}

fn keys(secret: &Value) -> Vec<String> {
    let mut keys: Vec<String> = regent_certs::cas(&text(secret, "ca.crt")).expect("CAs").into_iter().map(|ca| ca.key).collect();
    keys.dedup();
    keys
}

/// All members show and believe these.
fn members_have(fake: &Fake, believes: &[String]) {
    let view = CertificateView { ends: 4_000_000_000, signed_by: believes[0].clone(), believes: believes.to_vec() };
    fake.with(|world| world.cluster.members.iter_mut().for_each(|member| member.certificate = Some(Box::new(view.clone()))));
}

#[test]
fn a_secret_gets_a_new_ca_in_two_steps_and_new_passwords_before_the_old_ones() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
    let fake = Fake::new();
    let metrics = Arc::new(Metrics::register(&Metrics::registry("shop", "db-1").expect("labels")).expect("figures"));
    let api = {
        let _inside = runtime.enter();
        Api::start(ApiOptions::new("127.0.0.1:0".parse().expect("address")), Arc::new(fake.clone()), metrics)
            .expect("the API starts")
    };
    let (address, dir) = (api.address().to_string(), tempfile::tempdir().expect("directory"));
    regent_certs::create(dir.path(), "shop", &[(1, "db-1".to_owned())]).expect("a CA");
    let file = |name: &str| STANDARD.encode(std::fs::read(dir.path().join(name)).expect("made"));
    let data = json!({ "ca.crt": file("ca.pem"), "ca.key": file("ca.key"), "admin": STANDARD.encode("old"), "replication": STANDARD.encode("old") });
    let secret = json!({ "kind": "Secret", "metadata": { "name": "shop-regent", "resourceVersion": "7" }, "data": data });

    let old = keys(&secret);
    members_have(&fake, &old);
    let both = changed(&pass(&address, &["certs", "rotate"], &secret));
    assert!(both["metadata"]["resourceVersion"] == "7" && both["data"]["ca.key"] != secret["data"]["ca.key"]);
    let new = keys(&both)[0].clone();
    assert!(new != old[0] && keys(&both).contains(&old[0]));

    let early = pass(&address, &["certs", "rotate"], &both);
    let said = String::from_utf8_lossy(&early.stderr).into_owned();
    assert_eq!((early.status.code(), early.stdout.len()), (Some(1), 0), "{said}");
    assert!(said.contains(&format!("db-2 presents a certificate of CA {}, not of {new}", old[0])), "{said}");

    members_have(&fake, &[new.clone(), old[0].clone()]);
    assert_eq!(keys(&changed(&pass(&address, &["certs", "rotate"], &both))), [new]);

    let renewed = changed(&pass(&address, &["passwords", "rotate"], &secret));
    let admin = text(&renewed, "admin");
    assert!(admin.ends_with("\nold\n") && admin != text(&renewed, "replication"), "two lines, and others in each");
}
