//! Invalid input gives one line with the cause and the remedy, exits with status 1, and leaves the database untouched.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use regent_testkit::assert_in_time;
use tempfile::TempDir;

/// Long enough for a command to exit on any slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// An API token that allows changes.
const TOKEN: &str = "0123456789abcdef0123";

/// A member's files: configuration, passwords, certificates, and a data directory with existing data.
struct Member {
    dir: TempDir,
    config: String,
    /// Keeps the configured ports reserved.
    ports: Vec<TcpListener>,
}

impl Member {
    /// A valid configuration for m1, one of three members of `shop`.
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("directory");
        let base = dir.path();
        for name in ["data/db", "run"] {
            fs::create_dir_all(base.join(name)).expect("directory");
        }
        fs::write(base.join("data/db/orders"), "somebody's data").expect("data");
        for name in ["admin", "replication"] {
            fs::write(base.join(name), "a password\n").expect("password");
        }
        create_certs(&base.join("tls"), "shop");
        let ports: Vec<TcpListener> = (0..5).map(|_| listen()).collect();
        let port = |index: usize| ports[index].local_addr().expect("bound").port();
        let config = format!(
            "cluster: shop\n\
             engine: mysql\n\
             member: {{ id: 1, name: m1 }}\n\
             directory: {base}/agent\n\
             listen: {{ host: 127.0.0.1, peer: {peer}, api: {api}, read_write: {router} }}\n\
             members:\n\
             - {{ id: 1, name: m1, peer: \"127.0.0.1:{peer}\", api: \"127.0.0.1:{api}\", database: \"127.0.0.1:{database}\" }}\n\
             - {{ id: 2, name: m2, peer: \"127.0.0.2:1\", api: \"127.0.0.2:2\", database: \"127.0.0.2:3\" }}\n\
             - {{ id: 3, name: m3, peer: \"127.0.0.3:1\", api: \"127.0.0.3:2\", database: \"127.0.0.3:3\" }}\n\
             database: {{ data_dir: {base}/data/db, run_dir: {base}/run, port: {database}, admin_port: {admin}, \
             admin_password_file: {base}/admin, replication_password_file: {base}/replication }}\n\
             supervisor: {{ socket: {base}/run/supervisor.sock }}\n\
             tls: {{ ca: {base}/tls/ca.pem, cert: {base}/tls/m1.pem, key: {base}/tls/m1.key }}\n",
            base = base.display(),
            peer = port(0),
            api = port(1),
            router = port(2),
            database = port(3),
            admin = port(4),
        );
        Self { dir, config, ports }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn replace(&mut self, from: &str, to: &str) {
        assert!(self.config.contains(from), "{from}");
        self.config = self.config.replace(from, to);
    }

    /// Sets the listen ports. Port 0 picks a free one.
    fn set_ports(&mut self, ports: &str) {
        let line = self.config.lines().find(|line| line.starts_with("listen:")).expect("find the `listen` line").to_owned();
        self.replace(&line, &format!("listen: {{ host: 127.0.0.1, {ports} }}"));
    }

    /// Runs `regent <command> --config` until it exits.
    fn run(&self, command: &str) -> Output {
        let file = self.path("regent.yaml");
        fs::write(&file, &self.config).expect("write the configuration");
        let mut regent = Command::new(env!("CARGO_BIN_EXE_regent"));
        regent.args([command, "--config"]).arg(&file).env("RUST_LOG", "off").stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = regent.spawn().expect("regent starts");
        let started = Instant::now();
        while child.try_wait().expect("poll the regent process").is_none() {
            if started.elapsed() > TIMEOUT {
                let _ = child.kill();
                regent_testkit::timed_out(format!("regent {command} did not refuse: {:?}", child.wait_with_output()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        child.wait_with_output().expect("read the output")
    }

    /// Asserts that `regent <command>` fails without touching the data directory. Returns its stderr.
    fn run_failing(&self, command: &str) -> String {
        let before = read_tree(&self.path("data"));
        let output = self.run(command);
        let stderr = String::from_utf8_lossy(&output.stderr).trim_end().to_owned();
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert_eq!(read_tree(&self.path("data")), before, "the data was touched: {stderr}");
        stderr
    }

    /// Asserts that `check` and `agent` both fail with one message that contains all of `expected`.
    #[track_caller]
    fn assert_refused(&self, expected: &[&str]) {
        for command in ["check", "agent"] {
            let stderr = self.run_failing(command);
            // Later lines may show the location in the file.
            let mut lines = stderr.lines();
            let message = lines.next().unwrap_or_default();
            for word in expected {
                assert!(message.contains(word), "{command}: '{word}' is missing in: {stderr}");
            }
            assert!(!lines.any(|line| line.contains("regent:")), "{command}: more than one message: {stderr}");
        }
        assert!(!self.path("agent/raft/raft.redb").exists(), "no Raft log is created");
    }
}

fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a free port")
}

fn create_certs(dir: &Path, cluster: &str) {
    let mut regent = Command::new(env!("CARGO_BIN_EXE_regent"));
    let output = regent.arg("certs").arg("--dir").arg(dir).args(["--cluster", cluster, "--member", "1=m1"]).output();
    let output = output.expect("regent certs");
    assert!(output.status.success(), "{output:?}");
}

/// The contents of every file under `dir`.
fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.insert(path.clone(), Vec::new());
            files.extend(read_tree(&path));
        } else {
            files.insert(path.clone(), fs::read(&path).expect("a file"));
        }
    }
    files
}

#[test]
fn check_accepts_valid_config() {
    let output = Member::new().run("check");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn check_warns_if_superuser_may_connect_from_any_host() {
    let mut member = Member::new();
    let stdout = |member: &Member| String::from_utf8_lossy(&member.run("check").stdout).into_owned();
    assert!(!stdout(&member).contains("root_host"));
    let file = format!("root_password_file: {}, ", member.path("admin").display());
    member.replace("admin_password_file:", &format!("{file}admin_password_file:"));
    assert!(stdout(&member).contains("root_host: localhost"));
    member.replace("admin_password_file:", "root_host: localhost, admin_password_file:");
    assert!(!stdout(&member).contains("root_host"));
}

#[test]
fn check_refuses_what_a_start_would_refuse() {
    let mut member = Member::new();
    member.replace("supervisor: { ", "supervisor: { user: no-such-user, ");
    assert!(member.run_failing("check").contains("no-such-user"));
    let mut member = Member::new();
    member.config.push_str(&format!("token_file: {}\n", member.path("no-such-token").display()));
    assert!(member.run_failing("check").contains("no-such-token"));
}

#[test]
fn unknown_key_is_reported() {
    let mut member = Member::new();
    member.config.push_str("clutser: shop\n");
    member.assert_refused(&["regent.yaml", "clutser"]);
}

#[test]
fn invalid_timeout_is_reported_with_the_violated_constraint() {
    let mut member = Member::new();
    member.config.push_str("settings: { lease_ms: 1000, stop_budget_ms: 900 }\n");
    member.assert_refused(&["regent.yaml", "stop", "must be less than lease 1000", "raise lease_ms"]);
}

#[test]
fn duplicate_member_id_is_reported() {
    let mut member = Member::new();
    member.replace("id: 2", "id: 3");
    member.assert_refused(&["regent.yaml", "id 3 is listed twice", "every member needs its own"]);
}

#[test]
fn wrong_ca_error_names_the_certificate_and_ca_files() {
    let mut member = Member::new();
    create_certs(&member.path("other"), "shop");
    member.replace("tls/ca.pem", "other/ca.pem");
    member.assert_refused(&["tls/m1.pem", "is not signed by the CA in", "other/ca.pem", "of the same cluster"]);
}

#[test]
fn certificates_of_another_cluster_are_refused() {
    let mut member = Member::new();
    create_certs(&member.path("other"), "bakery");
    member.replace("/tls/", "/other/");
    member.set_ports("peer: 0, api: 0, read_write: 0");
    let stderr = member.run_failing("agent");
    assert!(stderr.contains("bakery") && stderr.contains("shop"), "{stderr}");
}

#[test]
fn missing_or_empty_password_file_is_reported() {
    let member = Member::new();
    fs::write(member.path("admin"), "").expect("emptied");
    member.assert_refused(&["admin", "is empty", "write the password into its first line"]);
    fs::remove_file(member.path("admin")).expect("removed");
    member.assert_refused(&["cannot read the password file", "admin", "correct its path"]);
}

#[test]
fn port_in_use_is_reported() {
    for (index, name, expected) in
        [(0, "peer", "in `listen.peer`"), (1, "api", "open API port"), (2, "read_write", "open router port")]
    {
        let mut member = Member::new();
        let in_use = member.ports[index].local_addr().expect("bound");
        let any = "peer: 0, api: 0, read_write: 0";
        member.set_ports(&any.replace(&format!("{name}: 0"), &format!("{name}: {}", in_use.port())));
        let stderr = member.run_failing("agent");
        assert!(stderr.contains(expected), "'{expected}' is missing in: {stderr}");
        assert!(stderr.contains(&in_use.to_string()) && stderr.contains("a free address"), "{stderr}");
    }
}

#[test]
fn a_directory_of_another_member_or_cluster_is_refused() {
    let member = Member::new();
    fs::create_dir(member.path("agent")).expect("directory");
    let record = r#"{"version":1,"cluster":"bakery","member":2,"record":{}}"#;
    fs::write(member.path("agent/record.json"), record).expect("a record");
    let stderr = member.run_failing("agent");
    assert!(stderr.contains("belongs to member 2 of cluster bakery, not to member 1 of shop: check `directory`"), "{stderr}");
    assert_eq!(fs::read_to_string(member.path("agent/record.json")).expect("read the record"), record);
}

/// A free port below the ephemeral range, so that no outgoing connection takes it. Each test has its own 100 ports.
fn fixed_port(from: u16) -> u16 {
    (from..from + 100).find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).expect("a free port")
}

/// The raw response to `GET path`, with headers. Empty if the port is closed.
fn get(port: u16, path: &str) -> String {
    request(port, "GET", path, "")
}

/// Sends a request with the API token, and returns the raw response.
fn request(port: u16, method: &str, path: &str, body: &str) -> String {
    let mut response = String::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let head = format!("host: test\r\nconnection: close\r\nauthorization: Bearer {TOKEN}\r\ncontent-length: {}", body.len());
        let sent = write!(stream, "{method} {path} HTTP/1.1\r\n{head}\r\n\r\n{body}");
        let _ = sent.and_then(|()| stream.read_to_string(&mut response));
    }
    response
}

/// A child process that is stopped and awaited on drop.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let started = Instant::now();
        while matches!(self.0.try_wait(), Ok(None)) && started.elapsed() < TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = self.0.kill();
    }
}

/// Starts a member that bootstraps a single-member cluster. Its server binary is missing.
fn start_single_member(api: u16) -> (Member, ChildGuard) {
    start_single_with(Member::new(), api)
}

fn start_single_with(mut member: Member, api: u16) -> (Member, ChildGuard) {
    member.config = member
        .config
        .lines()
        .filter(|line| !line.contains("id: 2") && !line.contains("id: 3"))
        .fold(String::new(), |text, line| format!("{text}{line}\n"));
    member.replace("/supervisor.sock }", "/supervisor.sock, command: [/nonexistent/mysqld] }");
    member.set_ports(&format!("peer: 0, api: {api}, read_write: 0"));
    fs::write(member.path("token"), TOKEN).expect("token");
    member.config.push_str(&format!("token_file: {}\n", member.path("token").display()));
    fs::remove_dir_all(member.path("data/db")).expect("emptied");
    let file = member.path("regent.yaml");
    fs::write(&file, &member.config).expect("write the configuration");
    let mut regent = Command::new(env!("CARGO_BIN_EXE_regent"));
    regent.args(["run", "--config"]).arg(&file).env("RUST_LOG", "off").stdout(Stdio::null()).stderr(Stdio::null());
    let running = ChildGuard(regent.spawn().expect("regent starts"));
    (member, running)
}

/// Polls until the response contains `expected`.
#[track_caller]
fn wait_for(expected: &str, poll: impl Fn() -> String) -> String {
    let started = Instant::now();
    loop {
        let response = poll();
        if response.contains(expected) {
            return response;
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "timed out waiting for '{expected}': {response}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn missing_server_binary_is_reported_while_the_agent_keeps_running() {
    let api = fixed_port(28_800);
    let (member, _running) = start_single_member(api);
    let response = wait_for("the tool mysqld is missing; looked in /nonexistent", || get(api, "/cluster"));
    assert!(response.contains("correct `supervisor.command`"), "no remedy: {response}");
    wait_for("regent_errors{what=\"missing_program\"", || get(api, "/metrics"));
    assert!(get(api, "/primary").starts_with("HTTP/1.1 503"), "there is no primary");
    assert!(get(api, "/liveness").starts_with("HTTP/1.1 200"), "the agent stays live: a restart would not help");
    let entries = fs::read_dir(member.path("data/db")).map_or(0, Iterator::count);
    assert_eq!(entries, 0, "the directory stays empty");
}

#[test]
fn port_of_a_stopped_server_stays_reserved() {
    let (mut member, api, admin) = (Member::new(), fixed_port(28_500), fixed_port(28_600));
    let old_port = member.ports[4].local_addr().expect("bound").port();
    member.replace(&format!("admin_port: {old_port}"), &format!("admin_port: {admin}"));
    let (_member, _running) = start_single_with(member, api);
    wait_for("HTTP/1.1 200", || get(api, "/liveness"));
    let outgoing = tokio::net::TcpSocket::new_v4().expect("a socket");
    outgoing.bind(([127, 0, 0, 1], admin).into()).expect_err("bind an outgoing socket to the reserved port");
    TcpListener::bind(("127.0.0.1", admin)).expect("listen on the reserved port");
}

#[test]
fn config_change_updates_raft_timings_at_runtime() {
    let api = fixed_port(28_900);
    let (_member, _running) = start_single_member(api);
    wait_for("\"stall_tolerance_ms\":5000", || get(api, "/config"));
    let refused = request(api, "PATCH", "/config", r#"{"stall_tolerance_ms":5}"#);
    assert!(refused.contains("use 1000 to 120000"), "{refused}");
    for (change, election_ms) in [(r#"{"stall_tolerance_ms":10000}"#, 1200), (r#"{"lease_ms":1000}"#, 200)] {
        wait_for("HTTP/1.1 200", || request(api, "PATCH", "/config", change));
        wait_for(&format!("\"election_max_ms\":{election_ms}"), || get(api, "/cluster"));
    }
}
