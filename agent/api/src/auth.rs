//! Authorizes changes, by a client certificate that the TLS handshake verified or by the bearer token from a file.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, StatusCode};
use subtle::ConstantTimeEq;

/// Shorter tokens can be guessed.
const TOKEN_MIN: usize = 16;

/// What is known of the other side of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Peer {
    /// It showed a certificate that was verified and gives the right to change the cluster.
    pub(crate) certificate: bool,
    /// Others may read along: plain HTTP from another machine.
    pub(crate) exposed: bool,
}

/// The rule for changes.
#[derive(Debug, Default)]
pub(crate) struct Guard {
    token_file: Option<PathBuf>,
    token_needs_tls: bool,
    /// An exposed token was logged already.
    warned: AtomicBool,
}

/// A change that is not allowed.
pub(crate) type Denied = (StatusCode, String);

// === impl Peer ===

impl Peer {
    /// Of a connection without TLS.
    pub(crate) fn plain(address: IpAddr) -> Self {
        Self { certificate: false, exposed: !address.to_canonical().is_loopback() }
    }
}

// === impl Guard ===

impl Guard {
    /// A token in `token_file` gives the right; without one only a certificate does. With `token_needs_tls` a token that
    /// others may have read is refused, else it is logged once.
    pub(crate) fn new(token_file: Option<PathBuf>, token_needs_tls: bool) -> Self {
        Self { token_file, token_needs_tls, warned: AtomicBool::new(false) }
    }

    /// Refuses who may not change anything. The file is read each time, so that a rotated token counts at once.
    pub(crate) async fn check(&self, peer: Peer, headers: &HeaderMap) -> Result<(), Denied> {
        if peer.certificate {
            return Ok(());
        }
        let Some(file) = &self.token_file else {
            let why = "changes need a client certificate: pass --cert and --key, or set token_file at the agent";
            return Err((StatusCode::FORBIDDEN, why.to_owned()));
        };
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).and_then(|value| {
            let (scheme, token) = value.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        let Some(given) = given else {
            let why = "changes need a client certificate or a bearer token: pass --token-file or --cert and --key";
            return Err((StatusCode::UNAUTHORIZED, why.to_owned()));
        };
        if peer.exposed && self.token_needs_tls {
            let why = "the token came over plain HTTP, where others may read it: use https, and replace the agents' token";
            return Err((StatusCode::FORBIDDEN, why.to_owned()));
        }
        let tokens = read(file).await.map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why))?;
        // All are compared, so that the time does not tell which one it is.
        let fits = tokens.iter().fold(0, |fits, token| fits | token.as_bytes().ct_eq(given.as_bytes()).unwrap_u8());
        if fits == 0 {
            let why = "the bearer token is wrong: compare it with the agent's token_file";
            return Err((StatusCode::UNAUTHORIZED, why.to_owned()));
        }
        if peer.exposed && !self.warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("a token came over plain HTTP, where others may read it: use https, or set token_needs_tls");
        }
        Ok(())
    }
}

/// One on each line: while a token is changed, the old one is good beside the new one.
async fn read(file: &Path) -> Result<Vec<String>, String> {
    let text = tokio::fs::read_to_string(file)
        .await
        .map_err(|error| format!("cannot read the agent's token file {}: {error}", file.display()))?;
    let tokens: Vec<String> = text.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect();
    if tokens.is_empty() || tokens.iter().any(|token| token.len() < TOKEN_MIN) {
        return Err(format!("the agent's token file {} holds a token of fewer than {TOKEN_MIN} characters", file.display()));
    }
    Ok(tokens)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use hyper::header::HeaderValue;

    use super::*;

    #[tokio::test]
    async fn a_token_that_others_may_read_is_refused_where_tls_is_demanded() {
        let mut file = tempfile::NamedTempFile::new().expect("file");
        file.write_all(b"0123456789abcdef0123").expect("written");
        let file = Some(file.path().to_owned());
        let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static("Bearer 0123456789abcdef0123"))]);
        let peers =
            ["127.0.0.1", "::1", "::ffff:127.0.0.1", "10.0.0.7", "2001:db8::7"].map(|text| text.parse().expect("address"));
        let mut allowed = Vec::new();
        for needs_tls in [true, false] {
            let guard = Guard::new(file.clone(), needs_tls);
            for peer in peers {
                allowed.push(guard.check(Peer::plain(peer), &headers).await.is_ok());
            }
            assert!(guard.check(Peer::default(), &headers).await.is_ok(), "over TLS");
        }
        assert_eq!(allowed, [true, true, true, false, false, true, true, true, true, true]);
    }

    #[tokio::test]
    async fn every_line_of_the_file_is_a_token_while_it_is_changed() {
        let file = tempfile::NamedTempFile::new().expect("file");
        let guard = Guard::new(Some(file.path().to_owned()), false);
        let mut allowed = Vec::new();
        for text in ["old-0123456789abcdef", "new-0123456789abcdef\nold-0123456789abcdef\n", "new-0123456789abcdef\n"] {
            std::fs::write(file.path(), text).expect("written");
            for token in ["Bearer old-0123456789abcdef", "Bearer new-0123456789abcdef"] {
                let headers = HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(token))]);
                allowed.push(guard.check(Peer::default(), &headers).await.is_ok());
            }
        }
        assert_eq!(allowed, [true, false, true, true, false, true]);
    }

    #[tokio::test]
    async fn a_certificate_needs_no_token() {
        let guard = Guard::new(None, true);
        assert!(guard.check(Peer { certificate: true, exposed: false }, &HeaderMap::new()).await.is_ok());
        let (status, why) = guard.check(Peer::default(), &HeaderMap::new()).await.expect_err("nothing was shown");
        assert_eq!(status, StatusCode::FORBIDDEN, "{why}");
    }
}
