//! Enforces SCRAM on connections to a PostgreSQL server without a known trust anchor, so that the server must prove it knows the
//! password's verifier. The client library alone would send the password to any server that asks.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, copy, split};
use tokio::net::TcpStream;

/// The size limit of a login message, in bytes.
const MAX_MESSAGE_LEN: usize = 64 << 10;

/// Codes of the server's authentication messages (type `R`).
const AUTH_OK: u32 = 0;
const SASL_STEPS: [u32; 2] = [10, 11];
const SASL_FINAL: u32 = 12;

/// Forwards one session until either side ends it.
pub(super) async fn forward(local: &mut TcpStream, remote: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (mut client, mut to_client) = local.split();
    let (mut server, mut to_server) = split(remote);
    let up = copy(&mut client, &mut to_server);
    let down = async {
        forward_login(&mut server, &mut to_client).await?;
        copy(&mut server, &mut to_client).await?;
        to_client.shutdown().await
    };
    tokio::select! {
        result = up => result.map(drop),
        result = down => result,
    }
}

/// Forwards the server's messages until the login succeeds or fails.
async fn forward_login(server: &mut (impl AsyncRead + Unpin), client: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut proven = false;
    loop {
        let mut message = vec![0; 5];
        server.read_exact(&mut message).await?;
        let length = u32::from_be_bytes([message[1], message[2], message[3], message[4]]);
        let length = usize::try_from(length).ok().filter(|length| (4..=MAX_MESSAGE_LEN).contains(length));
        message.resize(1 + length.ok_or_else(|| io::Error::other("it is not a PostgreSQL server"))?, 0);
        server.read_exact(&mut message[5..]).await?;
        if message[0] == b'R' {
            let code = message.get(5..9).and_then(|code| code.try_into().ok()).map(u32::from_be_bytes);
            proven |= code == Some(SASL_FINAL);
            if !code.is_some_and(|code| SASL_STEPS.contains(&code) || code == SASL_FINAL || code == AUTH_OK && proven) {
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

    fn auth(code: u32) -> Vec<u8> {
        [&b"R\0\0\0\x08"[..], &code.to_be_bytes()].concat()
    }

    #[tokio::test]
    async fn only_scram_authentication_requests_reach_the_client() {
        const READY: &[u8] = b"Z\0\0\0\x05I";
        let scram = [auth(10), auth(11), auth(12), auth(0), READY.to_vec()].concat();
        for (sent, received) in [
            (scram.clone(), scram),
            (b"E\0\0\0\x05\0".to_vec(), b"E\0\0\0\x05\0".to_vec()),
            // Requests for a cleartext or MD5 password.
            (auth(3), Vec::new()),
            ([auth(5), vec![0; 4]].concat(), Vec::new()),
            // Password requests are also blocked after a login without authentication, and in the middle of SCRAM.
            ([auth(0), auth(3)].concat(), Vec::new()),
            ([auth(10), auth(3)].concat(), auth(10)),
        ] {
            let mut client = Vec::new();
            let result = forward_login(&mut sent.as_slice(), &mut client).await;
            assert_eq!((result.is_ok(), &client), (sent == received, &received), "{sent:?}");
        }
    }
}
