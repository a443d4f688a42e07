//! Enforces SCRAM on connections to a PostgreSQL server without a known trust anchor, so that it proves it knows the password's
//! verifier. The client library alone would send the password to any server that asks.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, split};
use tokio::net::TcpStream;

/// No message of a login is longer, in bytes.
const LONGEST: usize = 64 << 10;

/// What a server asks of a client, or tells it, after the letter `R`.
const LET_IN: u32 = 0;
const SCRAM: [u32; 2] = [10, 11];
const PROOF: u32 = 12;

/// Carries one session until either side ends it.
pub(super) async fn carry(local: &mut TcpStream, remote: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (mut client, mut to_client) = local.split();
    let (mut server, mut to_server) = split(remote);
    let up = copy(&mut client, &mut to_server);
    let down = async {
        log_in(&mut server, &mut to_client).await?;
        copy(&mut server, &mut to_client).await?;
        to_client.shutdown().await
    };
    tokio::select! {
        ended = up => ended.map(drop),
        ended = down => ended,
    }
}

/// Passes on what the server says until the client is in, or is told why not.
async fn log_in(server: &mut (impl AsyncRead + Unpin), client: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut proven = false;
    loop {
        let mut message = vec![0; 5];
        server.read_exact(&mut message).await?;
        let length = u32::from_be_bytes([message[1], message[2], message[3], message[4]]);
        let length = usize::try_from(length).ok().filter(|length| (4..=LONGEST).contains(length));
        message.resize(1 + length.ok_or_else(|| io::Error::other("it is not a PostgreSQL server"))?, 0);
        server.read_exact(&mut message[5..]).await?;
        if message[0] == b'R' {
            let word = message.get(5..9).and_then(|word| word.try_into().ok()).map(u32::from_be_bytes);
            proven |= word == Some(PROOF);
            if !word.is_some_and(|word| SCRAM.contains(&word) || word == PROOF || word == LET_IN && proven) {
                return Err(io::Error::other("the peer at a member's address does not prove that it knows the password"));
            }
        }
        client.write_all(&message).await?;
        if matches!(message[0], b'Z' | b'E') {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asks(word: u32) -> Vec<u8> {
        [&b"R\0\0\0\x08"[..], &word.to_be_bytes()].concat()
    }

    #[tokio::test]
    async fn nobody_is_told_a_password_who_does_not_prove_that_it_knows_it() {
        const READY: &[u8] = b"Z\0\0\0\x05I";
        let scram = [asks(10), asks(11), asks(12), asks(0), READY.to_vec()].concat();
        for (said, heard) in [
            (scram.clone(), scram),
            (b"E\0\0\0\x05\0".to_vec(), b"E\0\0\0\x05\0".to_vec()),
            // In clear text, or hashed by an old way.
            (asks(3), Vec::new()),
            ([asks(5), vec![0; 4]].concat(), Vec::new()),
            // Also after it has let the client in for nothing, or half the way.
            ([asks(0), asks(3)].concat(), Vec::new()),
            ([asks(10), asks(3)].concat(), asks(10)),
        ] {
            let mut client = Vec::new();
            let let_in = log_in(&mut said.as_slice(), &mut client).await;
            assert_eq!((let_in.is_ok(), &client), (said == heard, &heard), "{said:?}");
        }
    }
}
