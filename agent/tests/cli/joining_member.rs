//! A joining member that starts before its cluster passes the liveness probe, and reports that it is waiting.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use regent_testkit::assert_in_time;

/// Long enough for every wait on any slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

const TOKEN: &str = "0123456789abcdef0123";

/// An agent process that is killed on drop.
struct Agent(Child);

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a witness, because it needs no database server.
fn start(dir: &Path, name: &str, settings: &str) -> Agent {
    let file = dir.join(format!("{name}.yaml"));
    let base = dir.display();
    let config = format!(
        "cluster: shop\nengine: mysql\nwitness: true\ndirectory: {base}/{name}\ntls: {{ development: {base}/tls }}\n{settings}"
    );
    std::fs::write(file.with_extension("token"), TOKEN).expect("token");
    std::fs::write(&file, format!("{config}token_file: {base}/{name}.token\n")).expect("write the configuration");
    let mut regent = Command::new(env!("CARGO_BIN_EXE_regent"));
    regent.args(["agent", "--config"]).arg(&file).env("RUST_LOG", "off").stdout(Stdio::null());
    Agent(regent.spawn().expect("regent starts"))
}

/// The raw response to `GET path`, with headers. Empty if the port is closed.
fn get(port: u16, path: &str) -> String {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let sent =
            write!(stream, "GET {path} HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {TOKEN}\r\nconnection: close\r\n\r\n");
        let _ = sent.and_then(|()| stream.read_to_string(&mut response));
    }
    response
}

#[track_caller]
fn wait_for(port: u16, path: &str, expected: &str) {
    let started = Instant::now();
    loop {
        let response = get(port, path);
        if response.contains(expected) {
            return;
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "{path} does not return '{expected}': {response}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn joining_member_is_live_before_bootstrap_and_is_admitted_afterwards() {
    let dir = tempfile::tempdir().expect("directory");
    // Use ports below the ephemeral range, so that no outgoing connection takes them.
    let mut free = (29_000..29_200).filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let [api, peer, m1_api, m1_peer] = std::array::from_fn(|_| free.next().expect("a free port"));
    let listen = |peer: u16, api: u16| format!("listen: {{ host: 127.0.0.1, peer: {peer}, api: {api}, read_write: 0 }}\n");
    let member = format!("member: {{ name: m2, peer: \"127.0.0.1:{peer}\", api: \"127.0.0.1:{api}\" }}\n");
    let join = format!("join: [\"127.0.0.1:{m1_peer}\"]\n");
    let _joining = start(dir.path(), "m2", &(member + &join + &listen(peer, api)));
    // Liveness must pass, or a rollout would wait for this pod while this pod waits for the other members.
    wait_for(api, "/liveness", "HTTP/1.1 200");
    for path in ["/readiness", "/health", "/primary", "/replica"] {
        assert!(get(api, path).starts_with("HTTP/1.1 503"), "{path}");
    }
    wait_for(api, "/cluster", "belongs to no cluster yet, waiting for admission: connect to 127.0.0.1");
    // The order of metric labels is undefined.
    let metrics = get(api, "/metrics");
    assert!(metrics.lines().any(|line| line.starts_with("regent_has_primary{") && line.ends_with("} 0")), "{metrics}");

    let m1 = format!("{{ id: 1, name: m1, peer: \"127.0.0.1:{m1_peer}\", api: \"127.0.0.1:{m1_api}\", witness: true }}");
    let members = format!("member: {{ id: 1, name: m1 }}\nmembers: [{m1}]\n");
    let _bootstrap = start(dir.path(), "m1", &(members + &listen(m1_peer, m1_api)));
    wait_for(m1_api, "/cluster", "\"name\":\"m2\"");
    // After admission, the full agent serves the same port.
    wait_for(api, "/cluster", "\"name\":\"m1\"");
    wait_for(api, "/liveness", "HTTP/1.1 200");
}
