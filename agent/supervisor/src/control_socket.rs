//! The agent's control socket. No process that the supervisor started can send it requests or impersonate it.
//!
//! ```text
//!   host        a socket file owned by the agent, mode 0600, in a directory that only root can modify
//!   container   supervisor and server share a user, who can replace the file: so there is also an abstract socket, whose name
//!               cannot be taken while the container's first process lives
//! ```
//!
//! All containers of a pod see the abstract socket, and some may run as the same user. So clients of that socket must present a
//! token that only the agent's and the server's containers can read. An agent with its own user connects through a shared group
//! and is identified by its uid.

use std::ffi::OsString;
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use regent_sys::fs;

use crate::account::Account;
use crate::error::Error;
use crate::options::Options;
use crate::outer::EXIT_GRACE;
use crate::proc_fs::{self, DirectoryId};
use crate::protocol::Rpc;

/// The minimum interval between log lines about rejected peers.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Listens for the agent.
#[derive(Debug)]
pub(crate) struct ControlSocket {
    file_listener: UnixListener,
    /// The abstract socket, which the server's user cannot replace.
    abstract_listener: Option<UnixListener>,
    token: Option<Token>,
    /// The agent's user, if the socket file's mode does not exclude other users.
    agent_uid: Option<u32>,
    /// Whether every process visible in this PID namespace belongs to the server.
    own_namespace: bool,
    warned_at: Option<Instant>,
}

/// The secret that the agent presents on the abstract socket.
#[derive(Debug)]
struct Token {
    file: PathBuf,
    text: String,
    mode: u32,
}

#[derive(Debug)]
pub(crate) struct AcceptedClient {
    pub(crate) stream: UnixStream,
    pub(crate) needs_token: bool,
}

/// The file with the token for the abstract socket. If there is no token, none is required.
#[must_use]
pub fn token_file(socket: &Path) -> PathBuf {
    socket.with_extension("pass")
}

/// The abstract socket's name, with its leading NUL byte for `connect`. The directory's owner can replace the socket file, but
/// not this socket. The supervisor listens on it only as PID 1 of a container. `None`: the directory does not exist.
#[must_use]
pub fn abstract_name(socket: &Path) -> Option<PathBuf> {
    let dir_id = DirectoryId::of(socket.parent()?)?.text();
    Some(OsString::from_vec(format!("\0regent-supervisor {dir_id}").into_bytes()).into())
}

impl ControlSocket {
    /// Starts listening, also on the abstract socket if `in_container` (as its PID 1). Features that the OS denies are
    /// appended to `denied_features`.
    pub(crate) fn open(
        options: &Options,
        in_container: bool,
        own_namespace: bool,
        denied_features: &mut Vec<String>,
    ) -> Result<Self, Error> {
        let path = &options.socket;
        let file_listener = listen(path)?;
        let agent = Account::of_agent(options)?;
        let agent_uid = agent.as_ref().filter(|_| !rustix::process::geteuid().is_root()).map(|agent| agent.uid);
        match &agent {
            Some(_) if agent_uid.is_some() => {
                fs::set_permissions(path, fs::Permissions::from_mode(0o660))
                    .map_err(Error::path("grant the agent's group access to", path))?;
            }
            Some(agent) => {
                fs::lchown(path, Some(agent.uid), Some(agent.gid)).map_err(Error::path("make the agent the owner of", path))?;
            }
            None => {}
        }
        let abstract_listener = match in_container.then(|| bind_abstract(path)) {
            Some(Ok(listener)) => Some(listener),
            Some(Err(error)) => {
                denied_features.push(format!("a protected name for the agent's socket: {error}"));
                None
            }
            None => None,
        };
        let token_mode = if agent_uid.is_some() { 0o640 } else { 0o600 };
        let token = abstract_listener.is_some().then(|| Token::generate(path, token_mode)).and_then(|result| match result {
            Ok(token) => Some(token),
            Err(error) => {
                denied_features.push(format!("a token for the agent: {error}"));
                None
            }
        });
        Ok(Self { file_listener, abstract_listener, token, agent_uid, own_namespace, warned_at: None })
    }

    pub(crate) fn poll_fds(&self) -> [BorrowedFd<'_>; 2] {
        [self.file_listener.as_fd(), self.abstract_listener.as_ref().unwrap_or(&self.file_listener).as_fd()]
    }

    /// Accepts a pending connection. `Err` is the rate-limited log line about a rejected peer.
    pub(crate) fn accept(&mut self) -> Option<Result<AcceptedClient, String>> {
        let from_abstract =
            self.abstract_listener.as_ref().and_then(|listener| listener.accept().ok()).map(|(stream, _)| (stream, true));
        let (stream, is_abstract) = from_abstract.or_else(|| Some((self.file_listener.accept().ok()?.0, false)))?;
        let Some(reason) = self.reject_reason(&stream, is_abstract) else {
            return Some(Ok(AcceptedClient { stream, needs_token: is_abstract && self.token.is_some() }));
        };
        self.warning(&reason).map(Err)
    }

    /// The log line about a rejected peer. `None` if one was logged recently.
    pub(crate) fn warning(&mut self, reason: &str) -> Option<String> {
        if self.warned_at.is_some_and(|warned_at| warned_at.elapsed() < WARN_INTERVAL) {
            return None;
        }
        self.warned_at = Some(Instant::now());
        Some(format!("only the agent may connect: {reason}"))
    }

    /// Whether the first request has the agent's token. If not, the token file is rewritten, because the server's processes may
    /// have changed it.
    pub(crate) fn authenticate(&self, request: &Rpc) -> bool {
        let Some(token) = &self.token else { return true };
        let valid = matches!(request, Rpc::Hello { pass: presented, .. } if *presented == token.text);
        if !valid {
            let _best_effort = token.write();
        }
        valid
    }

    /// Why the peer must be rejected. The socket file's mode restricts the user, but the abstract socket has only peer credentials.
    fn reject_reason(&self, stream: &UnixStream, is_abstract: bool) -> Option<String> {
        let peer = match getsockopt(stream, PeerCredentials) {
            Ok(peer) => peer,
            Err(error) => return Some(format!("cannot identify the peer: {error}")),
        };
        let wanted = self.agent_uid.unwrap_or_else(|| rustix::process::geteuid().as_raw());
        let allowed_by_file_mode = !is_abstract && (self.agent_uid.is_none() || peer.uid() == 0);
        if peer.uid() != wanted && !allowed_by_file_mode {
            return Some(format!("rejected a process of user {}", peer.uid()));
        }
        // The kernel reports pid 0 for a peer outside this PID namespace. The server cannot have started such a process.
        let is_descendant = peer.pid() > 0 && (self.own_namespace || proc_fs::is_descendant(peer.pid(), std::process::id()));
        is_descendant.then(|| format!("rejected process {}, which the server started", peer.pid()))
    }
}

impl Token {
    fn generate(socket: &Path, mode: u32) -> Result<Self, Error> {
        let (source, mut bytes) = (Path::new("/dev/urandom"), [0; 16]);
        fs::open(source)
            .and_then(|mut file| file.read_exact(&mut bytes))
            .map_err(Error::path("read random bytes from", source))?;
        let token = Self { file: token_file(socket), text: hex::encode(bytes), mode };
        token.write()?;
        Ok(token)
    }

    fn write(&self) -> Result<(), Error> {
        let temporary = self.file.with_extension("part");
        let _may_be_absent = fs::remove_file(&temporary);
        let file = fs::OpenOptions::new().write(true).create_new(true).mode(self.mode).open(&temporary);
        let written =
            file.and_then(|mut file| file.write_all(self.text.as_bytes())).and_then(|()| fs::rename(&temporary, &self.file));
        written.map_err(Error::path("write", &self.file))
    }
}

/// An ancestor directory through which the server's user could replace the supervisor's socket.
pub(crate) fn insecure_dir(socket: &Path, server: &Account) -> Option<PathBuf> {
    let is_insecure = |dir: &&Path| {
        fs::metadata(dir).is_ok_and(|meta| {
            let group = meta.gid() == server.gid || server.groups.contains(&meta.gid());
            let writable = meta.mode() & 0o002 != 0 || (group && meta.mode() & 0o020 != 0);
            // In a sticky directory, users cannot replace each other's files.
            meta.uid() == server.uid || (writable && meta.mode() & 0o1000 == 0)
        })
    };
    socket.ancestors().skip(1).find(is_insecure).map(Path::to_path_buf)
}

fn bind_abstract(path: &Path) -> Result<UnixListener, Error> {
    let name = abstract_name(path).ok_or_else(|| Error::Refused(format!("{} has no directory", path.display())))?;
    let name = name.as_os_str().as_bytes().get(1..).unwrap_or_default();
    let address = SocketAddr::from_abstract_name(name).map_err(Error::system("name the socket"))?;
    let listener = UnixListener::bind_addr(&address).map_err(Error::system("bind"))?;
    listener.set_nonblocking(true).map_err(Error::system("make the socket non-blocking"))?;
    Ok(listener)
}

/// Binds the socket file. Replaces a stale file, and fails if another process still listens on it.
fn listen(path: &Path) -> Result<UnixListener, Error> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(Error::path("create", dir))?;
    }
    match fs::symlink_metadata(path) {
        Ok(meta) if !meta.file_type().is_socket() => {
            return Err(Error::Refused(format!("{} exists and is not a socket", path.display())));
        }
        Ok(_) if is_live(path) => {
            return Err(Error::Refused(format!("another supervisor listens on {}", path.display())));
        }
        Ok(_) => fs::remove_file(path).map_err(Error::path("remove the stale socket", path))?,
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(Error::path("inspect", path)(error)),
    }
    let listener = fs::bind(path).map_err(Error::path("listen on", path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(Error::path("protect", path))?;
    listener.set_nonblocking(true).map_err(Error::path("set non-blocking mode on", path))?;
    Ok(listener)
}

/// Whether a process keeps listening. A supervisor that was just killed may take a moment to exit.
fn is_live(path: &Path) -> bool {
    let until = Instant::now() + EXIT_GRACE;
    while fs::pin(path).and_then(UnixStream::connect).is_ok() {
        if Instant::now() >= until {
            return true;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_directory_is_insecure_if_the_servers_user_can_modify_it() {
        let dir = tempfile::tempdir().unwrap();
        let (own, gid) = (fs::metadata(dir.path()).unwrap().uid(), fs::metadata(dir.path()).unwrap().gid());
        let server = |uid: u32, gid: u32| Account { uid, gid, groups: vec![] };
        let (run, socket) = (dir.path().join("run"), dir.path().join("run/s.sock"));
        fs::create_dir(&run).unwrap();
        let insecure_with_mode = |mode: u32, account: &Account| {
            fs::set_permissions(&run, fs::Permissions::from_mode(mode)).unwrap();
            insecure_dir(&socket, account)
        };
        let (other, member) = (server(own + 77, gid + 77), server(own + 77, gid));
        assert_eq!(insecure_with_mode(0o755, &other), None);
        assert_eq!(insecure_with_mode(0o755, &server(own, gid + 77)), Some(run.clone()), "the server's user owns the directory");
        assert_eq!(insecure_with_mode(0o775, &member), Some(run.clone()), "the server's group can write to the directory");
        assert_eq!((insecure_with_mode(0o775, &other), insecure_with_mode(0o1777, &other)), (None, None));
        assert_eq!(insecure_with_mode(0o777, &other), Some(run.clone()));
    }
}
