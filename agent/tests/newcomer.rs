//! A member that comes before its cluster: alive while it waits, and honest about it.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use regent_testkit::assert_in_time;

/// For anything that is waited for, however slow the machine.
const PATIENCE: Duration = Duration::from_secs(60);

const TOKEN: &str = "0123456789abcdef0123";

/// An agent that is killed when the test ends, however it does.
struct Agent(Child);

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A witness: it needs no server.
fn start(dir: &Path, name: &str, settings: &str) -> Agent {
    let file = dir.join(format!("{name}.yaml"));
    let base = dir.display();
    let same = format!(
        "cluster: shop\nengine: mysql\nwitness: true\ndirectory: {base}/{name}\ntls: {{ development: {base}/tls }}\n{settings}"
    );
    std::fs::write(file.with_extension("token"), TOKEN).expect("token");
    std::fs::write(&file, format!("{same}token_file: {base}/{name}.token\n")).expect("settings");
    let mut program = Command::new(env!("CARGO_BIN_EXE_regent"));
    program.args(["agent", "--config"]).arg(&file).env("RUST_LOG", "off").stdout(Stdio::null());
    Agent(program.spawn().expect("regent starts"))
}

/// The answer of `GET path`, headers and all; empty while nobody listens.
fn get(port: u16, path: &str) -> String {
    let mut answer = String::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let asked =
            write!(stream, "GET {path} HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {TOKEN}\r\nconnection: close\r\n\r\n");
        let _ = asked.and_then(|()| stream.read_to_string(&mut answer));
    }
    answer
}

#[track_caller]
fn wait(port: u16, path: &str, words: &str) {
    let begun = Instant::now();
    loop {
        let seen = get(port, path);
        if seen.contains(words) {
            return;
        }
        assert_in_time!(begun.elapsed() < PATIENCE, "{path} does not say '{words}': {seen}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_newcomer_is_alive_before_there_is_a_cluster_and_is_taken_in_when_there_is_one() {
    let dir = tempfile::tempdir().expect("directory");
    // Below those of outgoing connections, so that nobody gets them in between.
    let mut free = (29_000..29_200).filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    let [api, peer, founder_api, founder_peer] = std::array::from_fn(|_| free.next().expect("a free port"));
    let listen = |peer: u16, api: u16| format!("listen: {{ host: 127.0.0.1, peer: {peer}, api: {api}, read_write: 0 }}\n");
    let own = format!("member: {{ name: m2, peer: \"127.0.0.1:{peer}\", api: \"127.0.0.1:{api}\" }}\n");
    let join = format!("join: [\"127.0.0.1:{founder_peer}\"]\n");
    let _newcomer = start(dir.path(), "m2", &(own + &join + &listen(peer, api)));
    // The kubelet's probes: without this answer a roll-out would wait for this pod, and this pod for the others.
    wait(api, "/liveness", "HTTP/1.1 200");
    for path in ["/readiness", "/health", "/primary", "/replica"] {
        assert!(get(api, path).starts_with("HTTP/1.1 503"), "{path}");
    }
    wait(api, "/cluster", "belongs to no cluster yet, waiting for admission: connect to 127.0.0.1");
    // The labels of the registry come in any order.
    let metrics = get(api, "/metrics");
    assert!(metrics.lines().any(|line| line.starts_with("regent_has_primary{") && line.ends_with("} 0")), "{metrics}");

    let founder =
        format!("{{ id: 1, name: m1, peer: \"127.0.0.1:{founder_peer}\", api: \"127.0.0.1:{founder_api}\", witness: true }}");
    let members = format!("member: {{ id: 1, name: m1 }}\nmembers: [{founder}]\n");
    let _founder = start(dir.path(), "m1", &(members + &listen(founder_peer, founder_api)));
    wait(founder_api, "/cluster", "\"name\":\"m2\"");
    // The same port: now the agent itself answers.
    wait(api, "/cluster", "\"name\":\"m1\"");
    wait(api, "/liveness", "HTTP/1.1 200");
}
