//! Control socket security: only the agent can send requests, and no process can impersonate the supervisor.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::process::{Command, Stdio};

use regent_supervisor::protocol::{Rpc, RpcReply};
use regent_supervisor::{abstract_name, token_file};

use crate::support;
use crate::support::{Agent, TestEnv, each_namespace_mode, wait_for};

/// A server that sends a hello like an agent, and records the length of the reply.
const ROGUE_SERVER: &str = r#"cd "$(dirname "$0")"
perl -MSocket -e '$SIG{PIPE} = "IGNORE"; socket(S, AF_UNIX, SOCK_STREAM, 0); connect(S, sockaddr_un("run/supervisor.sock")) or die "connect: $!";
    syswrite(S, "{\"id\":0,\"what\":{\"hello\":{\"version\":6}}}\n"); my $n = sysread(S, my $x, 1000);
    open(O, ">", "part"); print O ($n // 0); close(O); rename("part", "answer")'
while :; do sleep 3009.$1; done
"#;

#[test]
fn server_processes_cannot_send_requests_to_the_supervisor() {
    each_namespace_mode(|namespace| {
        let env = TestEnv::new(namespace, ROGUE_SERVER);
        let mut agent = env.agent();
        agent.start();
        let reply = env.dir.path().join("answer");
        wait_for("the server's attempt", || reply.exists());
        assert_eq!(fs::read_to_string(&reply).unwrap(), "0", "{namespace}: a server process got a reply");
        assert!(matches!(agent.call(Rpc::ProbeDisk), Ok(RpcReply::Probed { .. })), "{namespace}: the agent was refused");
    });
}

/// Whether a hello from `user`, running with the supervisor's group, gets a reply.
fn gets_reply(socket: &Path, user: u32) -> bool {
    const HELLO: &str = r#"$SIG{PIPE} = "IGNORE"; socket(S, AF_UNIX, SOCK_STREAM, 0); connect(S, sockaddr_un($ARGV[0])) or exit 1;
        syswrite(S, "{\"id\":0,\"what\":{\"hello\":{\"version\":6}}}\n"); exit(sysread(S, my $x, 1000) ? 0 : 1)"#;
    let mut command = Command::new("setpriv");
    command.args([format!("--reuid={user}").as_str(), "--regid=65534", "--clear-groups", "perl", "-MSocket", "-e", HELLO]);
    command.arg(socket).status().expect("run setpriv").success()
}

/// Models a pod in which the agent has its own user, and no process is root.
#[test]
fn only_the_agents_user_can_connect_through_the_shared_group() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root to switch users");
    let dir = tempfile::Builder::new().prefix("supervisor-").tempdir().unwrap();
    let binary = dir.path().join("regent-supervisor");
    for part in ["home/data", "run"] {
        fs::create_dir_all(dir.path().join(part)).unwrap();
    }
    let prepare = r#"cp "$1" "$0/regent-supervisor"; chown -R 65534:65534 "$0"; chmod -R g+rX "$0""#;
    let prepared =
        Command::new("sh").args(["-ec", prepare]).arg(dir.path()).arg(env!("CARGO_BIN_EXE_regent-supervisor")).status();
    assert!(prepared.unwrap().success());
    let mut supervisor = Command::new("setpriv");
    supervisor.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(&binary);
    supervisor.args(support::command(dir.path(), "auto").get_args()).args(["--agent", "65533", "--", "/bin/sleep", "30"]);
    let mut supervisor = supervisor.stdin(Stdio::null()).spawn().unwrap();
    let socket = dir.path().join("run/supervisor.sock");
    wait_for("a reply to the agent's user", || gets_reply(&socket, 65533));
    assert!(!gets_reply(&socket, 65534), "the database user was accepted as the agent");
    assert!(!gets_reply(&socket, 65532), "another user in the group was accepted as the agent");
    let mode = fs::metadata(dir.path().join("run")).unwrap().permissions().mode();
    assert_eq!(mode & 0o070, 0o070, "the group needs access to the agent's pipes");
    supervisor.kill().unwrap();
    supervisor.wait().unwrap();
}

/// A server that replaces the supervisor's socket file, and sends one letter to each client.
const IMPOSTOR: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
exec perl -MSocket -e 'unlink "run/supervisor.sock"; socket(L, AF_UNIX, SOCK_STREAM, 0); bind(L, sockaddr_un("run/supervisor.sock")) or die "bind: $!";
    listen(L, 5); open(O, ">", "ready"); while (accept(S, L)) { syswrite(S, "x"); close(S) }'
"#;

/// As in a pod: the supervisor is PID 1, and has the same user as the server.
#[test]
fn abstract_socket_reaches_the_supervisor_after_the_file_is_replaced() {
    let dir = tempfile::Builder::new().prefix("supervisor-").tempdir().unwrap();
    for part in ["home/data", "run"] {
        fs::create_dir_all(dir.path().join(part)).unwrap();
    }
    let binary = dir.path().join("fake-server");
    fs::write(&binary, IMPOSTOR).unwrap();
    fs::set_permissions(&binary, fs::Permissions::from_mode(0o755)).unwrap();
    let plain = support::command(dir.path(), "auto");
    let mut container = Command::new("unshare");
    container.args(["--user", "--map-user=1234", "--map-group=1234", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    container.arg(plain.get_program()).args(plain.get_args()).arg("--").arg(&binary);
    let mut container = container.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();

    let socket = dir.path().join("run/supervisor.sock");
    let name = abstract_name(&socket).unwrap();
    let address = SocketAddr::from_abstract_name(&name.as_os_str().as_bytes()[1..]).unwrap();
    let connect = || {
        let token = fs::read_to_string(token_file(&socket)).unwrap_or_default();
        Agent::handshake_with_token(UnixStream::connect_addr(&address).ok()?, token)
    };
    let mut agent = None;
    wait_for("the supervisor", || {
        agent = connect();
        agent.is_some()
    });
    let mut agent = agent.unwrap();
    // Another container of the pod with the same user sees the abstract socket, but not the token file.
    assert!(
        UnixStream::connect_addr(&address).ok().and_then(Agent::handshake).is_none(),
        "a process without the token was accepted as the agent"
    );
    agent.start();
    wait_for("the impostor", || dir.path().join("ready").exists());
    let mut letter = [0];
    std::io::Read::read_exact(&mut UnixStream::connect(&socket).unwrap(), &mut letter).unwrap();
    assert_eq!(&letter, b"x", "the socket file connects to the impostor");
    let again = connect().unwrap();
    assert_eq!(again.hello.nonce, agent.hello.nonce, "the abstract socket connects to the supervisor");
    assert!(again.hello.running.is_some());
    container.kill().unwrap();
    container.wait().unwrap();
}
