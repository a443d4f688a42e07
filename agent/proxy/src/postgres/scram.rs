//! Both sides of SCRAM-SHA-256 (RFC 5802), with a `ClientKey` in place of the password.
//!
//! The proxy cannot relay the exchange, because channel binding ties it to one TLS connection.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use postgres_protocol::authentication::sasl::{SCRAM_SHA_256, SCRAM_SHA_256_PLUS};
use regent_proxyapi::{Method, Proof, Verifier};

use super::wire::split_string;

/// The exchange with a client.
pub struct ScramServer {
    /// How the client's final message must begin: with the channel binding and the nonce.
    expected_prefix: String,
    client_first: String,
    /// The `server-first-message`, which challenges the client with the nonce, the salt and the iteration count.
    pub server_first: String,
}

/// The exchange with a server. TLS has verified that server, so there is no channel binding.
pub(super) struct ScramClient {
    /// The salt and the iteration count, as the server sent them: `s=<salt>,i=<count>`.
    pub(super) salt: String,
    pub(super) auth_message: String,
    client_final: String,
}

pub(super) fn nonce(random: [u8; 18]) -> String {
    STANDARD.encode(random)
}

pub(super) fn mechanisms(can_bind: bool) -> String {
    if can_bind { format!("{SCRAM_SHA_256_PLUS}\0{SCRAM_SHA_256}\0\0") } else { format!("{SCRAM_SHA_256}\0\0") }
}

pub(super) fn server_final(verifier: &Verifier, auth_message: &[u8]) -> String {
    format!("v={}", STANDARD.encode(verifier.server_signature(auth_message)))
}

impl ScramServer {
    /// Starts an exchange from `initial`, the body of the client's `SASLInitialResponse`.
    pub fn new(initial: &[u8], binding: Option<&[u8]>, own_nonce: &str, salt: &str) -> Option<Self> {
        let (mechanism, rest) = split_string(initial);
        let (flag, client_first) = str::from_utf8(rest.get(4..)?).ok()?.split_once(",,")?;
        // `y` means that the client saw no offer of channel binding. If the proxy made one, it was stripped, so refuse.
        let binding_data = match (str::from_utf8(mechanism).ok()?, flag, binding) {
            (SCRAM_SHA_256_PLUS, "p=tls-server-end-point", Some(binding)) => binding,
            (SCRAM_SHA_256, "n", _) | (SCRAM_SHA_256, "y", None) => &[],
            _ => return None,
        };
        let nonce = format!("r={}{own_nonce}", client_first.split(',').nth(1)?.strip_prefix("r=")?);
        Some(Self {
            expected_prefix: format!("c={},{nonce}", STANDARD.encode([flag.as_bytes(), b",,", binding_data].concat())),
            client_first: client_first.to_owned(),
            server_first: format!("{nonce},{salt}"),
        })
    }

    /// Extracts the proof from the client's final message. Returns `None` if the message is malformed, or belongs to another
    /// exchange or TLS connection.
    pub fn proof(&self, client_final: &[u8]) -> Option<Proof> {
        let proof = str::from_utf8(client_final).ok()?.strip_prefix(&self.expected_prefix)?.strip_prefix(",p=")?;
        let challenge = format!("{},{},{}", self.client_first, self.server_first, self.expected_prefix).into_bytes();
        Some(Proof { method: Method::Scram, challenge, response: STANDARD.decode(proof).ok()? })
    }
}

impl ScramClient {
    pub(super) fn first_message(own_nonce: &str) -> String {
        format!("n,,n=,r={own_nonce}")
    }

    pub(super) fn new(own_nonce: &str, server_first: &[u8]) -> Option<Self> {
        let server_first = str::from_utf8(server_first).ok()?;
        let (nonce, salt) = server_first.strip_prefix("r=").filter(|rest| rest.starts_with(own_nonce))?.split_once(',')?;
        let client_final = format!("c={},r={nonce}", STANDARD.encode("n,,"));
        Some(Self {
            salt: salt.to_owned(),
            auth_message: format!("n=,r={own_nonce},{server_first},{client_final}"),
            client_final,
        })
    }

    pub(super) fn final_message(&self, client_key: &[u8]) -> String {
        format!("{},p={}", self.client_final, STANDARD.encode(Method::Scram.respond(client_key, self.auth_message.as_bytes())))
    }
}

#[cfg(test)]
mod tests {
    use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

    use super::*;

    /// Logs the client of `postgres-protocol` in to a proxy whose channel binding is `proxy`.
    fn log_in(password: &str, mechanism: &str, binding: ChannelBinding) -> Option<()> {
        let stored = postgres_protocol::password::scram_sha_256(b"right");
        let (rounds, salt) = stored.split('$').nth(1).unwrap().split_once(':').unwrap();
        let mut client = ScramSha256::new(password.as_bytes(), binding);
        let initial = [mechanism.as_bytes(), &[0; 5], client.message()].concat();
        let server = ScramServer::new(&initial, Some(b"proxy"), "nonce", &format!("s={salt},i={rounds}"))?;
        client.update(server.server_first.as_bytes()).unwrap();
        let (proof, verifier) = (server.proof(client.message())?, Verifier::parse(&stored).unwrap());
        verifier.recover_key(&proof)?;
        client.finish(server_final(&verifier, &proof.challenge).as_bytes()).ok()
    }

    #[test]
    fn login_needs_the_right_password_and_channel_binding() {
        let bound = |to: &str| ChannelBinding::tls_server_end_point(to.into());
        assert!(log_in("right", SCRAM_SHA_256_PLUS, bound("proxy")).is_some());
        assert!(log_in("right", SCRAM_SHA_256, ChannelBinding::unsupported()).is_some());
        assert!(log_in("wrong", SCRAM_SHA_256_PLUS, bound("proxy")).is_none());
        assert!(log_in("right", SCRAM_SHA_256_PLUS, bound("impostor")).is_none());
        assert!(log_in("right", SCRAM_SHA_256, ChannelBinding::unrequested()).is_none());
    }
}
