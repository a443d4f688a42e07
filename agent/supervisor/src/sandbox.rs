//! Kernel-enforced limits for a server or tool that runs on a copy of the data.
//!
//! Landlock limits writes, and a seccomp filter denies outgoing connections. Neither needs a privilege, so both work in a
//! restricted pod. Child processes inherit both.

use std::collections::BTreeMap;
use std::path::PathBuf;

use landlock::{ABI, AccessFs, CompatLevel, Compatible as _, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _, RulesetError};
use nix::libc;
use seccompiler::{BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule};
use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The environment variable that passes the [`Sandbox`], as JSON, to `regent launch`, which executes the server or tool.
const SANDBOX_VAR: &str = "REGENT_SANDBOX";
/// The bits of a socket type that are not flags.
const SOCKET_TYPE_MASK: u64 = 0xf;

/// What a process may do beyond reading files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    /// Directories and files that it may write, as the server sees them. Missing paths are ignored.
    pub writable: Vec<PathBuf>,
    /// Its network access.
    pub network: Network,
}

/// Network access of a sandboxed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Network {
    /// It accepts connections and opens none, not even to a Unix socket.
    AcceptOnly,
    /// It has no IP sockets. `pg_upgrade` reaches its own servers by a Unix socket.
    UnixOnly,
    /// No limit, for a server that fetches its encryption keys from a key service.
    Open,
}

/// Whether this kernel enforces [`Sandbox::writable`].
///
/// Requires Landlock ABI 2 (Linux 5.19), because ABI 1 forbids the renames between directories that `RENAME TABLE` needs.
#[must_use]
pub fn limits_writes() -> bool {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    required.handle_access(AccessFs::from_write(ABI::V2)).and_then(Ruleset::create).is_ok()
}

/// Enters the sandbox that the environment describes, if any.
pub(crate) fn enter_requested() -> Result<(), Error> {
    let Ok(text) = std::env::var(SANDBOX_VAR) else { return Ok(()) };
    serde_json::from_str::<Sandbox>(&text).map_err(|error| Error::Refused(format!("invalid {SANDBOX_VAR}: {error}")))?.enter()
}

impl Sandbox {
    /// The environment variable that requests this sandbox when the supervisor starts a server or a tool.
    #[must_use]
    pub fn variable(&self) -> (String, String) {
        // If serialization fails, the empty value makes the launch fail rather than run without a sandbox.
        (SANDBOX_VAR.to_owned(), serde_json::to_string(self).unwrap_or_default())
    }

    /// Restricts the calling thread and everything that it starts.
    fn enter(&self) -> Result<(), Error> {
        if limits_writes() {
            self.limit_writes().map_err(|error| Error::Refused(format!("cannot limit writes with Landlock: {error}")))?;
        }
        self.limit_network().map_err(|error| {
            Error::Refused(format!("cannot deny connections with seccomp: {error}; `database.sandbox.network: true` allows them"))
        })
    }

    fn limit_writes(&self) -> Result<(), RulesetError> {
        let writes = AccessFs::from_write(ABI::V3);
        Ruleset::default()
            .handle_access(writes)?
            .create()?
            .add_rules(landlock::path_beneath_rules(&self.writable, writes))?
            .add_rules(landlock::path_beneath_rules(["/dev/null", "/dev/zero"], writes))?
            .restrict_self()
            .map(drop)
    }

    fn limit_network(&self) -> Result<(), seccompiler::Error> {
        let argument = |index, test, value: i32| {
            SeccompCondition::new(index, SeccompCmpArgLen::Dword, test, u64::from(value.unsigned_abs()))
        };
        let (mut denied, socket_type) = match self.network {
            Network::Open => return Ok(()),
            Network::UnixOnly => (BTreeMap::new(), None),
            // Datagrams can be sent without `connect`, so deny UDP sockets too.
            Network::AcceptOnly => (
                BTreeMap::from([(libc::SYS_connect, Vec::new())]),
                Some(argument(1, SeccompCmpOp::MaskedEq(SOCKET_TYPE_MASK), libc::SOCK_DGRAM)?),
            ),
        };
        for family in [libc::AF_INET, libc::AF_INET6] {
            let conditions = [argument(0, SeccompCmpOp::Eq, family)?].into_iter().chain(socket_type.clone()).collect();
            denied.entry(libc::SYS_socket).or_default().push(SeccompRule::new(conditions)?);
        }
        // TCP Fast Open connects as part of a send call.
        for (syscall, flags_index) in [(libc::SYS_sendto, 3), (libc::SYS_sendmsg, 2), (libc::SYS_sendmmsg, 3)] {
            let has_flag = SeccompCmpOp::MaskedEq(libc::MSG_FASTOPEN.unsigned_abs().into());
            denied.insert(syscall, vec![SeccompRule::new(vec![argument(flags_index, has_flag, libc::MSG_FASTOPEN)?])?]);
        }
        let deny = SeccompAction::Errno(libc::EACCES.unsigned_abs());
        let filter = SeccompFilter::new(denied, SeccompAction::Allow, deny, std::env::consts::ARCH.try_into()?)?;
        seccompiler::apply_filter(&BpfProgram::try_from(filter)?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::{TcpListener, TcpStream, UdpSocket};
    use std::os::unix::net::{UnixListener, UnixStream};

    use rustix::net::{AddressFamily, SendFlags, SocketType};

    use super::*;

    fn run_sandboxed<T: Send>(sandbox: &Sandbox, work: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| scope.spawn(|| sandbox.enter().map(|()| work())).join().unwrap().unwrap())
    }

    #[test]
    fn symlink_cannot_redirect_a_write_out_of_the_sandbox() {
        let (own, live) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(live.path(), own.path().join("link")).unwrap();
        let sandbox = Sandbox { writable: vec![own.path().to_owned()], network: Network::Open };
        let written =
            run_sandboxed(&sandbox, || ["page", "link/page"].map(|name| fs::write(own.path().join(name), "old").is_ok()));
        assert_eq!(written, [true, !limits_writes()]);
    }

    #[test]
    fn tcp_fast_open_cannot_bypass_the_ban_on_outgoing_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let sent = run_sandboxed(&Sandbox { writable: Vec::new(), network: Network::AcceptOnly }, || {
            let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
            let fast_open = SendFlags::from_bits_retain(libc::MSG_FASTOPEN.unsigned_abs());
            rustix::net::sendto(socket, b"x", fast_open, &listener.local_addr().unwrap())
        });
        assert_eq!(sent, Err(rustix::io::Errno::ACCESS));
    }

    #[test]
    fn each_network_mode_allows_only_the_expected_socket_operations() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("live.sock");
        let (tcp, _unix) = (TcpListener::bind("127.0.0.1:0").unwrap(), UnixListener::bind(&socket).unwrap());
        let allowed = |network| {
            run_sandboxed(&Sandbox { writable: Vec::new(), network }, || {
                let tried = [
                    ("listen", TcpListener::bind("127.0.0.1:0").is_ok()),
                    ("tcp", TcpStream::connect(tcp.local_addr().unwrap()).is_ok()),
                    ("udp", UdpSocket::bind("127.0.0.1:0").is_ok()),
                    ("unix", UnixStream::connect(&socket).is_ok()),
                ];
                tried.into_iter().filter_map(|(name, works)| works.then_some(name)).collect::<Vec<_>>()
            })
        };
        assert_eq!(allowed(Network::AcceptOnly), ["listen"]);
        assert_eq!(allowed(Network::UnixOnly), ["unix"]);
        assert_eq!(allowed(Network::Open), ["listen", "tcp", "udp", "unix"]);
    }
}
