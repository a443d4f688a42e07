//! Relays a client's login, and repeats it on later servers.

use mysql_common::auth::plugins::caching_sha2_password;
use mysql_common::auth::plugins::mysql_native_password::scramble_native;
use mysql_common::io::ParseBuf;
use regent_proxyapi::{Method, Proof};
use socket2::SockRef;

use super::handshake::{HandshakeResponse, NATIVE_PASSWORD, SSL_REQUEST_LEN, insists_on_compression};
use super::wire::{self, EOF as AUTH_SWITCH, FAST_AUTH_OK, OK, Packets};
use crate::agents::Secret;
use crate::error::{Cause, Error, Result};
use crate::route::Target;
use crate::shared::Shared;
use crate::tls;

const CACHING_SHA2: &[u8] = b"caching_sha2_password";
/// Over TLS, this plugin and `mysql_clear_password` send the plaintext password.
const SHA256_PASSWORD: &[u8] = b"sha256_password";
const CLEAR_PASSWORD: &[u8] = b"mysql_clear_password";
/// `caching_sha2_password` asks for the password itself.
const FULL_AUTH: &[u8] = &[1, 4];

pub(super) enum Credential {
    /// The plaintext password. A non-empty one is known only if the session uses TLS.
    Password(Secret),
    Key(Method, Secret),
}

impl Credential {
    pub(super) fn respond(&self, plugin: &[u8], nonce: &[u8]) -> Result<Secret> {
        Ok(Secret::new(match (self, plugin) {
            (Self::Key(method, key), _) if method_of(plugin) == Some(*method) => method.respond(key, nonce),
            (Self::Password(password), NATIVE_PASSWORD) => scramble_native(nonce, password).map(Vec::from).unwrap_or_default(),
            (Self::Password(password), CACHING_SHA2) => scramble_sha256(nonce, password).map(Vec::from).unwrap_or_default(),
            (Self::Password(password), SHA256_PASSWORD | CLEAR_PASSWORD) => [&password[..], &[0]].concat(),
            _ => return Err(Error::Login("the server asks for a password that the proxy has not seen")),
        }))
    }
}

pub(super) async fn read_handshake(shared: &Shared, client: &mut Packets<'_>) -> Result<HandshakeResponse> {
    let mut payload = client.read_unbuffered().await?;
    if payload.len() == SSL_REQUEST_LEN {
        // ACK at once: a driver that leaves Nagle's algorithm on waits for the ACK before it starts TLS.
        let _best_effort = client.peer.plain_socket().map(|socket| SockRef::from(socket).set_tcp_quickack(true));
        shared.tls_identity().await.accept(client.peer).await?;
        payload = client.read().await?;
    }
    if insists_on_compression(&payload) {
        return Err(Error::Login("compression is not supported: turn it off in the client"));
    }
    Ok(HandshakeResponse::parse(&payload).ok_or(Cause::Protocol)?.with_tls(client.peer.is_tls())?)
}

pub(super) async fn send_handshake(
    server: &mut Packets<'_>,
    target: &Target,
    handshake: &HandshakeResponse,
    use_tls: bool,
) -> Result<()> {
    let payload = handshake.encode();
    if use_tls {
        server.write(&payload[..SSL_REQUEST_LEN]);
        tls::connect(server.peer, &target.trust).await?;
    }
    server.write(&payload);
    Ok(())
}

/// Relays the authentication exchange between the client and the server. Returns the credential for repeating the login, if the
/// proxy could obtain one, and the server's OK packet. Sets `handshake.plugin` to the plugin that the server chose.
pub(super) async fn authenticate_client(
    shared: &Shared,
    client: &mut Packets<'_>,
    server: &mut Packets<'_>,
    user: &str,
    handshake: &mut HandshakeResponse,
    mut nonce: Vec<u8>,
) -> Result<(Option<Credential>, Vec<u8>)> {
    let (is_tls, mut response, mut password) = (client.peer.is_tls(), std::mem::take(&mut handshake.auth), None);
    let ok = loop {
        let request = server.read().await?;
        wire::check_error(&request).inspect_err(|_| client.write(&request))?;
        match &request[..] {
            [OK, ..] => break request,
            // This server has the account in its `caching_sha2_password` cache, but the next primary may not and would then need
            // the password. So ask the client for it now.
            FAST_AUTH_OK if is_tls => {
                let is_accepted = |password: &Secret| scramble_sha256(&nonce, password).is_some_and(|own| own == response[..]);
                password = Some(without_nul(&round_trip(client, FULL_AUTH).await?).into()).filter(is_accepted);
            }
            FAST_AUTH_OK => client.write(&request),
            _ => {
                let reply = round_trip(client, &request).await?;
                server.write(&reply);
                if let [AUTH_SWITCH, switch @ ..] = &request[..] {
                    ((handshake.plugin, nonce), response) = (parse_switch(switch), reply);
                } else if request == FULL_AUTH && is_tls {
                    password = Some(without_nul(&reply).into());
                }
            }
        }
    };
    let credential = match (password, method_of(&handshake.plugin)) {
        (Some(password), _) => Some(Credential::Password(password)),
        (None, Some(_)) if without_nul(&response).is_empty() => Some(Credential::Password(Secret::default())),
        (None, Some(method)) => recover_key(shared, user, Proof { method, challenge: nonce, response: response.to_vec() }).await,
        (None, None) => (is_tls && matches!(&handshake.plugin[..], SHA256_PASSWORD | CLEAR_PASSWORD))
            .then(|| Credential::Password(without_nul(&response).into())),
    };
    Ok((credential, ok))
}

pub(super) async fn authenticate_again(server: &mut Packets<'_>, credential: &Credential) -> Result<()> {
    loop {
        let request = server.read().await?;
        wire::check_error(&request)?;
        match &request[..] {
            [OK, ..] => return Ok(()),
            FAST_AUTH_OK => {}
            FULL_AUTH => server.write(&credential.respond(CLEAR_PASSWORD, &[]).map_err(|_| Error::NotCached)?),
            [AUTH_SWITCH, switch @ ..] => {
                let (plugin, nonce) = parse_switch(switch);
                server.write(&credential.respond(&plugin, &nonce)?);
            }
            _ => return Err(Cause::Protocol.into()),
        }
    }
}

/// Derives a reusable key from the client's proof. The login has succeeded, so a failure only makes the session unmovable.
async fn recover_key(shared: &Shared, user: &str, proof: Proof) -> Option<Credential> {
    let method = proof.method;
    let recovered = shared.agents.recover_key(&shared.route(), user, proof).await;
    let recovered =
        recovered.inspect_err(|error| tracing::warn!(user, error = format!("{error:#}"), "No agent can check the login"));
    Some(Credential::Key(method, recovered.ok()??.0))
}

async fn round_trip(client: &mut Packets<'_>, request: &[u8]) -> Result<Secret> {
    client.write(request);
    Ok(client.read().await?.into())
}

fn scramble_sha256(nonce: &[u8], password: &[u8]) -> Option<[u8; 32]> {
    caching_sha2_password::scramble_sha256(nonce.first_chunk()?, password)
}

fn method_of(plugin: &[u8]) -> Option<Method> {
    match plugin {
        NATIVE_PASSWORD => Some(Method::NativePassword),
        CACHING_SHA2 => Some(Method::CachingSha2),
        _ => None,
    }
}

/// The plugin and the nonce of an `AuthSwitchRequest`.
fn parse_switch(body: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let mut input = ParseBuf(body);
    (input.eat_null_str().to_vec(), without_nul(input.eat_all()))
}

fn without_nul(bytes: &[u8]) -> Vec<u8> {
    bytes.strip_suffix(&[0]).unwrap_or(bytes).to_vec()
}

#[cfg(test)]
mod tests {
    use regent_proxyapi::Verifier;

    use super::*;

    #[test]
    fn key_recovered_from_a_login_gives_the_same_challenge_response_as_the_password() {
        let native = Verifier::parse("*2470C0C06DEE42FD1618BB99005ADCA2EC9D1E19").unwrap();
        for (plugin, verifier) in [(NATIVE_PASSWORD, native), (CACHING_SHA2, Verifier::caching_sha2(b"password"))] {
            let method = method_of(plugin).unwrap();
            let respond =
                |password: &str, nonce| Credential::Password(Secret::new(password.into())).respond(plugin, &[nonce; 20]).unwrap();
            let recover = |password| {
                verifier.recover_key(&Proof { method, challenge: vec![1; 20], response: respond(password, 1).to_vec() })
            };
            assert_eq!(method.respond(&recover("password").unwrap(), &[2; 20]), *respond("password", 2));
            assert_eq!([recover("wrong"), recover("")], [None, None]);
        }
    }
}
