//! Authenticates callers, by a client certificate that the TLS handshake verified or by a bearer token, and checks their role.

use crate::Operations;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, StatusCode};
use regent_access::{Identity, NamedToken, Role};
use subtle::ConstantTimeEq;

/// Shorter tokens can be guessed.
const MIN_TOKEN_LEN: usize = 16;

/// The client of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) address: Option<IpAddr>,
    /// The name of its certificate, if that was verified and gives the right to change the cluster.
    pub(crate) certificate: Option<String>,
    /// The connection can be intercepted: plain HTTP from another machine.
    pub(crate) is_remote_plaintext: bool,
    pub(crate) tls: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Authenticator {
    token_file: Option<PathBuf>,
    named_tokens_file: Option<PathBuf>,
    proxy_token_file: Option<PathBuf>,
    /// The source of the cluster-wide tokens.
    operations: Option<Arc<dyn Operations>>,
    token_needs_tls: bool,
    /// The warning about a token sent over plain HTTP was already logged.
    has_warned_of_plaintext: AtomicBool,
    /// The last problem with a token file that was logged.
    file_error: Mutex<String>,
}

/// The status and message of a rejected request.
pub(crate) type Denied = (StatusCode, String);

impl Peer {
    /// A client without TLS.
    pub(crate) fn plain(address: IpAddr) -> Self {
        Self { address: Some(address), certificate: None, is_remote_plaintext: !address.to_canonical().is_loopback(), tls: false }
    }
}

impl Authenticator {
    /// Without a token file, only client certificates are accepted. A token sent over plain HTTP from another machine is rejected
    /// with `token_needs_tls`, and otherwise causes one warning.
    pub(crate) fn new(token_file: Option<PathBuf>, token_needs_tls: bool) -> Self {
        Self { token_file, token_needs_tls, ..Self::default() }
    }

    pub(crate) fn with_role_tokens(self, named_tokens_file: Option<PathBuf>, proxy_token_file: Option<PathBuf>) -> Self {
        Self { named_tokens_file, proxy_token_file, ..self }
    }

    pub(crate) fn with_cluster_tokens(self, operations: Option<Arc<dyn Operations>>) -> Self {
        Self { operations, ..self }
    }

    fn cluster_tokens(&self) -> Vec<NamedToken> {
        self.operations.iter().flat_map(|operations| operations.tokens()).collect()
    }

    /// Reads the token files each time, so that a rotation or revocation takes effect immediately.
    pub(crate) async fn authenticate(&self, peer: Peer, headers: &HeaderMap) -> Result<Identity, Denied> {
        if let Some(name) = peer.certificate {
            return Ok(Identity { name, role: Role::Admin });
        }
        if self.token_file.is_none() && self.named_tokens_file.is_none() && self.cluster_tokens().is_empty() {
            let reason = "this request needs a client certificate: pass --cert and --key, or set token_file at the agent";
            return Err((StatusCode::FORBIDDEN, reason.to_owned()));
        }
        let presented = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).and_then(|value| {
            let (scheme, token) = value.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        let Some(presented) = presented else {
            let reason = "this request needs a client certificate or a bearer token: pass --token-file or --cert and --key";
            return Err((StatusCode::UNAUTHORIZED, reason.to_owned()));
        };
        if peer.is_remote_plaintext && self.token_needs_tls {
            let reason = "the token came over plain HTTP, where others may read it: use https, and replace the agents' token";
            return Err((StatusCode::FORBIDDEN, reason.to_owned()));
        }
        let Some(identity) = self.identify(presented).await.map_err(|reason| self.token_file_error(reason))? else {
            let reason = "the bearer token is wrong: compare it with the agent's token_file or named_tokens_file";
            return Err((StatusCode::UNAUTHORIZED, reason.to_owned()));
        };
        if peer.is_remote_plaintext && !self.has_warned_of_plaintext.swap(true, Ordering::Relaxed) {
            tracing::warn!("a token came over plain HTTP, where others may read it: use https, or set token_needs_tls");
        }
        Ok(identity)
    }

    /// Logs a token file problem and returns a generic error, because the caller is not authenticated.
    fn token_file_error(&self, reason: String) -> Denied {
        let mut logged = self.file_error.lock().unwrap_or_else(PoisonError::into_inner);
        if *logged != reason {
            tracing::warn!("{reason}");
            *logged = reason;
        }
        (StatusCode::SERVICE_UNAVAILABLE, "the agent cannot use its token_file or named_tokens_file: read its log".to_owned())
    }

    /// Returns the identity that the `presented` token belongs to. The shared admin token in `token_file` is checked first, so
    /// that it still works if the named tokens file is damaged.
    #[allow(clippy::disallowed_methods, reason = "the administrator controls the token file")]
    async fn identify(&self, presented: &str) -> Result<Option<Identity>, String> {
        if let Some(file) = &self.token_file
            && file_has_token(file, presented).await?
        {
            return Ok(Some(Identity { name: "shared token".to_owned(), role: Role::Admin }));
        }
        if let Some(file) = &self.proxy_token_file
            && tokio::fs::try_exists(file).await.unwrap_or(true)
            && file_has_token(file, presented).await?
        {
            return Ok(Some(Identity { name: "proxy token".to_owned(), role: Role::Proxy }));
        }
        if let Some(token) = self.cluster_tokens().into_iter().find(|token| token.matches(presented)) {
            return Ok(Some(token.identity));
        }
        let Some(file) = &self.named_tokens_file else { return Ok(None) };
        let text = tokio::fs::read_to_string(file).await.map_err(|error| error.to_string());
        let tokens = text
            .and_then(|text| NamedToken::parse_all(&text))
            .map_err(|reason| format!("cannot read the agent's named_tokens_file: {reason}"))?;
        Ok(tokens.into_iter().find(|token| token.matches(presented)).map(|token| token.identity))
    }
}

/// Whether `file` contains the `presented` token. All lines are compared, so that timing does not reveal which one matches.
async fn file_has_token(file: &Path, presented: &str) -> Result<bool, String> {
    Ok(read_tokens(file).await?.iter().fold(0, |found, token| found | token.as_bytes().ct_eq(presented.as_bytes()).unwrap_u8())
        != 0)
}

/// Reads one token per line. A file may hold several, so that the old and the new token are both valid during a rotation.
#[allow(clippy::disallowed_methods, reason = "the administrator controls the token file")]
async fn read_tokens(file: &Path) -> Result<Vec<String>, String> {
    let text = tokio::fs::read_to_string(file)
        .await
        .map_err(|error| format!("cannot read the agent's token file {}: {error}", file.display()))?;
    let tokens: Vec<String> = text.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect();
    if tokens.is_empty() || tokens.iter().any(|token| token.len() < MIN_TOKEN_LEN) {
        return Err(format!("the agent's token file {} holds a token of fewer than {MIN_TOKEN_LEN} characters", file.display()));
    }
    Ok(tokens)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use hyper::header::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn remote_plaintext_token_is_rejected_if_tls_is_required() {
        let mut file = tempfile::NamedTempFile::new().expect("file");
        file.write_all(b"0123456789abcdef0123").expect("written");
        let file = Some(file.path().to_owned());
        let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static("Bearer 0123456789abcdef0123"))]);
        let peers =
            ["127.0.0.1", "::1", "::ffff:127.0.0.1", "10.0.0.7", "2001:db8::7"].map(|text| text.parse().expect("address"));
        let mut allowed = Vec::new();
        for needs_tls in [true, false] {
            let auth = Authenticator::new(file.clone(), needs_tls);
            for peer in peers {
                allowed.push(auth.authenticate(Peer::plain(peer), &headers).await.is_ok());
            }
            assert!(auth.authenticate(Peer::default(), &headers).await.is_ok(), "over TLS");
        }
        assert_eq!(allowed, [true, true, true, false, false, true, true, true, true, true]);
    }

    #[tokio::test]
    async fn old_and_new_tokens_are_both_valid_during_rotation() {
        let file = tempfile::NamedTempFile::new().expect("file");
        let auth = Authenticator::new(Some(file.path().to_owned()), false);
        let mut allowed = Vec::new();
        for text in ["old-0123456789abcdef", "new-0123456789abcdef\nold-0123456789abcdef\n", "new-0123456789abcdef\n"] {
            std::fs::write(file.path(), text).expect("written");
            for token in ["Bearer old-0123456789abcdef", "Bearer new-0123456789abcdef"] {
                let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(token))]);
                allowed.push(auth.authenticate(Peer::default(), &headers).await.is_ok());
            }
        }
        assert_eq!(allowed, [true, false, true, true, false, true]);
    }

    #[tokio::test]
    async fn proxy_token_is_accepted_as_soon_as_its_file_exists() {
        let directory = tempfile::tempdir().unwrap();
        let (file, token) = (directory.path().join("proxy-token"), "old-0123456789abcdef");
        let auth = Authenticator::default().with_role_tokens(None, Some(file.clone()));
        assert_eq!(auth.identify(token).await, Ok(None));
        std::fs::write(file, format!("new-0123456789abcdef\n{token}\n")).unwrap();
        assert_eq!(auth.identify(token).await.unwrap().unwrap().role, Role::Proxy);
    }

    #[tokio::test]
    async fn client_with_a_certificate_needs_no_token() {
        let auth = Authenticator::new(None, true);
        assert!(
            auth.authenticate(Peer { certificate: Some("client".to_owned()), ..Peer::default() }, &HeaderMap::new())
                .await
                .is_ok()
        );
        let (status, reason) =
            auth.authenticate(Peer::default(), &HeaderMap::new()).await.expect_err("authenticate without credentials");
        assert_eq!(status, StatusCode::FORBIDDEN, "{reason}");
    }
}
