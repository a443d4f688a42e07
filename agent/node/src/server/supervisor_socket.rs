//! Connects to the supervisor and verifies its identity, because an impostor would receive passwords.

use std::io::ErrorKind;
use std::path::Path;

use regent_supervisor::{pass_file, sealed_name};
use regent_sys::fs;
use tokio::net::UnixStream;

use crate::pod::ownership;

/// Connects to the supervisor behind `path`.
///
/// # Errors
/// In words: nobody listens, or somebody who cannot be the supervisor.
pub(crate) async fn connect(path: &Path) -> Result<UnixStream, String> {
    let stream = open(path).await.map_err(|error| error.to_string())?;
    let who = stream.peer_cred().map_err(|error| format!("cannot identify the listening process: {error}"))?.uid();
    let beside = std::env::var(ownership::SUPERVISOR).ok().and_then(|user| user.parse::<u32>().ok());
    match rustix::process::geteuid().as_raw() {
        own if who == 0 || who == own || Some(who) == beside => Ok(stream),
        0 => {
            tracing::warn!(
                user = who,
                "The supervisor is not root, so code in the database can impersonate it. Run `regent supervise --user …` as root"
            );
            Ok(stream)
        }
        own => Err(format!(
            "{} is not the supervisor's: user {who} listens there, neither root nor this agent's own user ({own}); stop that \
             process, and put the socket into a directory that only root can change",
            path.display()
        )),
    }
}

/// What shows the supervisor in a pod that this is the agent's container: others of the pod do not have the file. Empty where there is none.
pub(crate) fn pass(path: &Path) -> String {
    fs::read_to_string(pass_file(path)).unwrap_or_default()
}

/// In a container the file may have been replaced: the name that cannot be counts, where somebody is behind it.
async fn open(path: &Path) -> std::io::Result<UnixStream> {
    if let Some(sealed) = sealed_name(path) {
        match UnixStream::connect(&sealed).await {
            // An older supervisor, or one on a plain machine.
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
    async fn a_socket_that_was_replaced_is_passed_by() {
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
        serve(UnixListener::bind(sealed_name(&path).unwrap()).unwrap(), b's');
        assert_eq!(letter().await, b's');
    }
}
