//! External programs for the tests. Each is killed by its PID when the test ends.

use std::io::Write;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

pub(crate) struct Program(Child);

static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

/// A currently free port in `first..first + 100`, for programs that cannot report a kernel-chosen port.
pub(crate) fn free_port(first: u16) -> u16 {
    for _ in 0..100 {
        let port = first + NEXT_PORT.fetch_add(1, Ordering::Relaxed) % 100;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("no free port from {first} on");
}

/// Panics with installation instructions if `name` is not installed.
pub(crate) fn require_installed(name: &str, package: &str) {
    let found = std::env::var_os("PATH").is_some_and(|path| std::env::split_paths(&path).any(|dir| dir.join(name).is_file()));
    assert!(
        found,
        "this test needs {name}: run 'apt-get install -y --no-install-recommends {package}' (chaos/packages.txt lists all)"
    );
}

impl Program {
    pub(crate) fn start(name: &str, package: &str, arguments: &[&str]) -> Self {
        require_installed(name, package);
        let child = Command::new(name).args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        Self(child.unwrap_or_else(|error| panic!("start {name}: {error}")))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `name` with `input` on stdin. Returns whether it succeeded, and its stdout and stderr.
#[allow(dead_code, reason = "not every test binary runs a filter")]
pub(crate) fn run_with_input(name: &str, package: &str, arguments: &[&str], input: &str) -> (bool, String) {
    require_installed(name, package);
    let mut command = Command::new(name);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap_or_else(|error| panic!("start {name}: {error}"));
    child.stdin.take().expect("piped").write_all(input.as_bytes()).expect("the program reads its input");
    let output = child.wait_with_output().expect("wait for the program to exit");
    let text = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}
