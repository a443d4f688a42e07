//! Connects to the supervisor and verifies its identity, because an impostor would receive passwords.

use std::io::ErrorKind;
use std::path::Path;

use regent_supervisor::{abstract_name, token_file};
use regent_sys::fs;
use tokio::net::UnixStream;

use crate::pod::ownership;

/// Fails if nothing listens on `path`, or if the listener's user cannot be the supervisor's.
pub(crate) async fn connect(path: &Path) -> Result<UnixStream, String> {
    let stream = open(path).await.map_err(|error| error.to_string())?;
    let peer_uid = stream.peer_cred().map_err(|error| format!("cannot identify the listening process: {error}"))?.uid();
    let supervisor_uid = std::env::var(ownership::SUPERVISOR_USER).ok().and_then(|user| user.parse::<u32>().ok());
    match rustix::process::geteuid().as_raw() {
        own_uid if peer_uid == 0 || peer_uid == own_uid || Some(peer_uid) == supervisor_uid => Ok(stream),
        0 => {
            tracing::warn!(
                user = peer_uid,
                "The supervisor is not root, so code in the database can impersonate it. Run `regent supervise --user …` as root"
            );
            Ok(stream)
        }
        own_uid => Err(format!(
            "{} is not the supervisor's: user {peer_uid} listens there, neither root nor this agent's own user ({own_uid}); stop that \
             process, and put the socket into a directory that only root can change",
            path.display()
        )),
    }
}

/// The token that identifies the agent's container to the supervisor. The pod's other containers lack its file. Empty if there is
/// none.
pub(crate) fn token(path: &Path) -> String {
    fs::read_to_string(token_file(path)).unwrap_or_default()
}

/// Prefers the abstract socket, because in a container the socket file may have been replaced.
async fn open(path: &Path) -> std::io::Result<UnixStream> {
    if let Some(name) = abstract_name(path) {
        match UnixStream::connect(&name).await {
            // Fall back to the socket file: an older supervisor, or one outside a container, has no abstract socket.
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {}
            connected => return connected,
        }
    }
    UnixStream::connect(&fs::pin(path)?).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::UnixListener;

    use super::*;

    #[tokio::test]
    async fn abstract_socket_is_preferred_to_the_socket_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("s.sock");
        let serve = |listener: UnixListener, letter: u8| {
            tokio::spawn(async move {
                loop {
                    listener.accept().await.unwrap().0.write_all(&[letter]).await.unwrap();
                }
            });
        };
        let letter = async || connect(&path).await.unwrap().read_u8().await.unwrap();
        serve(UnixListener::bind(&path).unwrap(), b'f');
        assert_eq!(letter().await, b'f');
        serve(UnixListener::bind(abstract_name(&path).unwrap()).unwrap(), b's');
        assert_eq!(letter().await, b's');
    }
}
