//! CA and password rotation with `--secret`, which filters a Secret between `kubectl get` and `kubectl replace`.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use regent_api::{Api, ApiOptions, Metrics};
use regent_core::view::CertificateView;
use serde_json::{Value, json};

use crate::fake::FakeAgent;

fn run_on_secret(address: &str, command: &[&str], secret: &Value) -> Output {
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
    // Ignore a write error: `regentctl` may exit before it has read all input.
    let _refused = child.stdin.take().expect("stdin").write_all(secret.to_string().as_bytes());
    child.wait_with_output().expect("regentctl runs")
}

fn output_secret(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("parse stdout as a Secret")
}

fn data_value(secret: &Value, name: &str) -> String {
    let bytes = STANDARD.decode(secret["data"][name].as_str().expect("a value")).expect("base64");
    String::from_utf8(bytes).expect("text")
}

fn ca_keys(secret: &Value) -> Vec<String> {
    let mut keys: Vec<String> =
        regent_certs::parse_cas(&data_value(secret, "ca.crt")).expect("CAs").into_iter().map(|ca| ca.key).collect();
    keys.dedup();
    keys
}

/// Makes all members trust these CAs, and present a certificate issued by the first.
fn set_member_cas(fake: &FakeAgent, trusted: &[String]) {
    let view = CertificateView { ends: 4_000_000_000, signed_by: trusted[0].clone(), believes: trusted.to_vec() };
    fake.with_state(|state| {
        state.cluster.members.iter_mut().for_each(|member| member.certificate = Some(Box::new(view.clone())))
    });
}

#[test]
fn secret_rotation_replaces_ca_in_two_steps_and_prepends_passwords() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("runtime");
    let fake = FakeAgent::new();
    let metrics = Arc::new(Metrics::register(&Metrics::registry("shop", "db-1").expect("labels")).expect("register the metrics"));
    let api = {
        let _guard = runtime.enter();
        Api::start(ApiOptions::new("127.0.0.1:0".parse().expect("address")), Arc::new(fake.clone()), metrics)
            .expect("the API starts")
    };
    let (address, dir) = (api.address().to_string(), tempfile::tempdir().expect("directory"));
    regent_certs::create(dir.path(), "shop", &[(1, "db-1".to_owned())]).expect("a CA");
    let file = |name: &str| STANDARD.encode(std::fs::read(dir.path().join(name)).expect("read the generated file"));
    let data = json!({ "ca.crt": file("ca.pem"), "ca.key": file("ca.key"), "admin": STANDARD.encode("old"), "replication": STANDARD.encode("old") });
    let secret = json!({ "kind": "Secret", "metadata": { "name": "shop-regent", "resourceVersion": "7" }, "data": data });

    let old = ca_keys(&secret);
    set_member_cas(&fake, &old);
    let both = output_secret(&run_on_secret(&address, &["certs", "rotate"], &secret));
    assert!(both["metadata"]["resourceVersion"] == "7" && both["data"]["ca.key"] != secret["data"]["ca.key"]);
    let new = ca_keys(&both)[0].clone();
    assert!(new != old[0] && ca_keys(&both).contains(&old[0]));

    let early = run_on_secret(&address, &["certs", "rotate"], &both);
    let stderr = String::from_utf8_lossy(&early.stderr).into_owned();
    assert_eq!((early.status.code(), early.stdout.len()), (Some(1), 0), "{stderr}");
    assert!(stderr.contains(&format!("db-2 presents a certificate of CA {}, not of {new}", old[0])), "{stderr}");

    set_member_cas(&fake, &[new.clone(), old[0].clone()]);
    assert_eq!(ca_keys(&output_secret(&run_on_secret(&address, &["certs", "rotate"], &both))), [new]);

    let renewed = output_secret(&run_on_secret(&address, &["passwords", "rotate"], &secret));
    let admin = data_value(&renewed, "admin");
    assert!(
        admin.ends_with("\nold\n") && admin != data_value(&renewed, "replication"),
        "each account gets its own new password before the old one"
    );
}
