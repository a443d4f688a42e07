//! The agent's control socket. No process that the supervisor started can send it requests or impersonate it.
//!
//! ```text
//!   host        a socket file owned by the agent, mode 0600, in a directory that only root can modify
//!   container   supervisor and server share a user, who can replace the file: so there is also an abstract socket, whose name
//!               cannot be taken while the container's first process lives
//! ```
//!
//! All containers of a pod see the abstract socket, and some may run as the same user. So its clients must present a token that
//! only the agent's and the server's containers can read. An agent with its own user connects through a shared group and is
//! identified by its user.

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
use crate::outer::DYING;
use crate::proc_fs::{self, DirectoryId};
use crate::protocol::Ask;

/// Strangers are told of so often.
const TELL: Duration = Duration::from_secs(60);

/// Listens for the agent.
#[derive(Debug)]
pub(crate) struct ControlSocket {
    file: UnixListener,
    sealed: Option<UnixListener>,
    pass: Option<Pass>,
    /// The agent's user, where no file's mode keeps others out.
    guest: Option<u32>,
    /// All processes that have a number here are the server's.
    own_namespace: bool,
    told: Option<Instant>,
}

/// What the agent shows.
#[derive(Debug)]
struct Pass {
    file: PathBuf,
    text: String,
    mode: u32,
}

/// Whoever was let in: he may have to show a pass.
#[derive(Debug)]
pub(crate) struct AcceptedClient {
    pub(crate) stream: UnixStream,
    pub(crate) shows_pass: bool,
}

/// Where the pass for the sealed name lies; without one nobody is asked for it.
#[must_use]
pub fn pass_file(socket: &Path) -> PathBuf {
    socket.with_extension("pass")
}

/// The name of a socket that its directory's owner cannot replace, as `connect` takes it: it begins with a zero byte. There is nobody
/// behind it where the supervisor is not the first process of a container. `None`: the directory does not exist.
#[must_use]
pub fn sealed_name(socket: &Path) -> Option<PathBuf> {
    let place = DirectoryId::of(socket.parent()?)?.text();
    Some(OsString::from_vec(format!("\0regent-supervisor {place}").into_bytes()).into())
}

// === impl ControlSocket ===

impl ControlSocket {
    /// Opens it; `sealed` in a container whose first process we are. What was refused goes to `refused`.
    pub(crate) fn open(options: &Options, sealed: bool, own_namespace: bool, refused: &mut Vec<String>) -> Result<Self, Error> {
        let path = &options.socket;
        let file = listen(path)?;
        let agent = Account::of_agent(options)?;
        let guest = agent.as_ref().filter(|_| !rustix::process::geteuid().is_root()).map(|agent| agent.uid);
        match &agent {
            Some(_) if guest.is_some() => {
                fs::set_permissions(path, fs::Permissions::from_mode(0o660))
                    .map_err(Error::path("grant the agent's group access to", path))?;
            }
            Some(agent) => {
                fs::lchown(path, Some(agent.uid), Some(agent.gid)).map_err(Error::path("make the agent the owner of", path))?;
            }
            None => {}
        }
        let sealed = match sealed.then(|| seal(path)) {
            Some(Ok(listener)) => Some(listener),
            Some(Err(error)) => {
                refused.push(format!("a protected name for the agent's socket: {error}"));
                None
            }
            None => None,
        };
        let readers = if guest.is_some() { 0o640 } else { 0o600 };
        let pass = sealed.is_some().then(|| Pass::draw(path, readers)).and_then(|drawn| match drawn {
            Ok(pass) => Some(pass),
            Err(error) => {
                refused.push(format!("a token for the agent: {error}"));
                None
            }
        });
        Ok(Self { file, sealed, pass, guest, own_namespace, told: None })
    }

    /// For `poll`.
    pub(crate) fn sources(&self) -> [BorrowedFd<'_>; 2] {
        [self.file.as_fd(), self.sealed.as_ref().unwrap_or(&self.file).as_fd()]
    }

    /// Whoever stands before it, if he may come in. Words: he may not, and it has not been said lately.
    pub(crate) fn accept(&mut self) -> Option<Result<AcceptedClient, String>> {
        let sealed = self.sealed.as_ref().and_then(|listener| listener.accept().ok()).map(|(stream, _)| (stream, true));
        let (stream, sealed) = sealed.or_else(|| Some((self.file.accept().ok()?.0, false)))?;
        let Some(objection) = self.objection(&stream, sealed) else {
            return Some(Ok(AcceptedClient { stream, shows_pass: sealed && self.pass.is_some() }));
        };
        self.tell(&objection).map(Err)
    }

    /// What to say of a stranger; `None`: it was said lately.
    pub(crate) fn tell(&mut self, objection: &str) -> Option<String> {
        if self.told.is_some_and(|told| told.elapsed() < TELL) {
            return None;
        }
        self.told = Some(Instant::now());
        Some(format!("only the agent may connect: {objection}"))
    }

    /// Whether somebody's first words are the agent's. If not, the server's processes may have changed the file: it is written anew.
    pub(crate) fn knows(&self, words: &Ask) -> bool {
        let Some(pass) = &self.pass else { return true };
        let knows = matches!(words, Ask::Hello { pass: shown, .. } if *shown == pass.text);
        if !knows {
            let _at_the_next_attempt = pass.write();
        }
        knows
    }

    /// The file's mode has seen to the user; of the other name only the kernel knows who it was.
    fn objection(&self, stream: &UnixStream, sealed: bool) -> Option<String> {
        let peer = match getsockopt(stream, PeerCredentials) {
            Ok(peer) => peer,
            Err(error) => return Some(format!("cannot identify the peer: {error}")),
        };
        let wanted = self.guest.unwrap_or_else(|| rustix::process::geteuid().as_raw());
        let by_file = !sealed && (self.guest.is_none() || peer.uid() == 0);
        if peer.uid() != wanted && !by_file {
            return Some(format!("rejected a process of user {}", peer.uid()));
        }
        // Whoever lives in another namespace has no number here.
        let ours = peer.pid() > 0 && (self.own_namespace || proc_fs::is_below(peer.pid(), std::process::id()));
        ours.then(|| format!("rejected process {}, which the server started", peer.pid()))
    }
}

// === impl Pass ===

impl Pass {
    fn draw(socket: &Path, mode: u32) -> Result<Self, Error> {
        let (source, mut bytes) = (Path::new("/dev/urandom"), [0; 16]);
        fs::open(source).and_then(|mut file| file.read_exact(&mut bytes)).map_err(Error::path("draw from", source))?;
        let pass = Self { file: pass_file(socket), text: hex::encode(bytes), mode };
        pass.write()?;
        Ok(pass)
    }

    fn write(&self) -> Result<(), Error> {
        let part = self.file.with_extension("part");
        let _left = fs::remove_file(&part);
        let file = fs::OpenOptions::new().write(true).create_new(true).mode(self.mode).open(&part);
        let written = file.and_then(|mut file| file.write_all(self.text.as_bytes())).and_then(|()| fs::rename(&part, &self.file));
        written.map_err(Error::path("write", &self.file))
    }
}

/// Where the server's user could put a socket of his own in the place of the supervisor's.
pub(crate) fn weak_spot(socket: &Path, server: &Account) -> Option<PathBuf> {
    let is_weak = |dir: &&Path| {
        fs::metadata(dir).is_ok_and(|meta| {
            let group = meta.gid() == server.gid || server.groups.contains(&meta.gid());
            let writable = meta.mode() & 0o002 != 0 || (group && meta.mode() & 0o020 != 0);
            // In a sticky directory everybody keeps what is his.
            meta.uid() == server.uid || (writable && meta.mode() & 0o1000 == 0)
        })
    };
    socket.ancestors().skip(1).find(is_weak).map(Path::to_path_buf)
}

fn seal(path: &Path) -> Result<UnixListener, Error> {
    let name = sealed_name(path).ok_or_else(|| Error::Refused(format!("{} has no directory", path.display())))?;
    let name = name.as_os_str().as_bytes().get(1..).unwrap_or_default();
    let address = SocketAddr::from_abstract_name(name).map_err(Error::system("name the socket"))?;
    let listener = UnixListener::bind_addr(&address).map_err(Error::system("bind"))?;
    listener.set_nonblocking(true).map_err(Error::system("make it non-blocking"))?;
    Ok(listener)
}

/// A socket file that nobody listens on is replaced; a live one is refused.
fn listen(path: &Path) -> Result<UnixListener, Error> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).map_err(Error::path("make", dir))?;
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
        Err(error) => return Err(Error::path("look at", path)(error)),
    }
    let listener = fs::bind(path).map_err(Error::path("listen on", path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).map_err(Error::path("protect", path))?;
    listener.set_nonblocking(true).map_err(Error::path("make non-blocking", path))?;
    Ok(listener)
}

/// Whether somebody listens, and does not stop to: a predecessor that was just killed may take a moment to go.
fn is_live(path: &Path) -> bool {
    let until = Instant::now() + DYING;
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
    fn a_socket_is_safe_where_only_root_can_change_the_directories_above_it() {
        let dir = tempfile::tempdir().unwrap();
        let (own, gid) = (fs::metadata(dir.path()).unwrap().uid(), fs::metadata(dir.path()).unwrap().gid());
        let server = |uid: u32, gid: u32| Account { uid, gid, groups: vec![] };
        let (run, socket) = (dir.path().join("run"), dir.path().join("run/s.sock"));
        fs::create_dir(&run).unwrap();
        let with = |mode: u32, account: &Account| {
            fs::set_permissions(&run, fs::Permissions::from_mode(mode)).unwrap();
            weak_spot(&socket, account)
        };
        let (other, member) = (server(own + 77, gid + 77), server(own + 77, gid));
        assert_eq!(with(0o755, &other), None);
        assert_eq!(with(0o755, &server(own, gid + 77)), Some(run.clone()), "his own directory");
        assert_eq!(with(0o775, &member), Some(run.clone()), "by its group");
        assert_eq!((with(0o775, &other), with(0o1777, &other)), (None, None));
        assert_eq!(with(0o777, &other), Some(run.clone()));
    }
}
