//! The OpenID Connect authorization code flow, with PKCE.
//!
//! The result is an ID token. This process grants no access based on it: the API server verifies its signature and expiry at each
//! use.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use hyper::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Url};
use ring::digest::{SHA256, digest};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::rest::problem::Problem;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REPLY_BYTES: usize = 256 << 10;

/// The console as a client of an identity provider.
pub struct Oidc {
    /// The issuer's URL, exactly as its tokens have it.
    pub issuer: String,
    /// The client ID, which the API server must accept as an audience.
    pub client_id: String,
    /// The console's own URL.
    pub redirect_url: String,
    /// The OAuth scopes to request, separated by spaces.
    pub scopes: String,
    /// Holds the optional files `client-secret` and `ca.crt`.
    pub directory: Option<PathBuf>,
}

/// The secrets of one login attempt.
#[derive(Serialize, Deserialize)]
pub(super) struct LoginAttempt {
    state: String,
    nonce: String,
    verifier: String,
}

/// The data needed to renew a login.
#[derive(Serialize, Deserialize)]
pub(super) struct Renewal {
    refresh_token: String,
    subject: String,
}

/// The claim that ties an ID token to a login attempt (nonce) or to the user who renews it (subject).
#[derive(Clone, Copy)]
enum ExpectedClaim<'a> {
    Nonce(&'a str),
    Subject(&'a str),
}

#[derive(Default)]
pub(super) struct Login {
    pub(super) token: String,
    pub(super) renewal: Option<Renewal>,
    pub(super) lifetime_s: u64,
}

impl Oidc {
    /// Returns the URL of the provider's login page.
    pub(super) async fn begin(&self) -> Result<(String, LoginAttempt), Problem> {
        let [state, nonce, verifier] = rand::random::<[[u8; 32]; 3]>().map(|bytes| URL_SAFE_NO_PAD.encode(bytes));
        let mut url = self.discover(&self.client().await?, "authorization_endpoint").await?;
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.client_id),
            ("redirect_uri", &self.redirect_url),
            ("scope", &self.scopes),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()))),
            ("code_challenge_method", "S256"),
        ]);
        Ok((url.into(), LoginAttempt { state, nonce, verifier }))
    }

    pub(super) async fn finish(&self, attempt: &LoginAttempt, code: &str, state: &str) -> Result<Login, Problem> {
        if state != attempt.state {
            return Err(refused("the reply belongs to another login attempt"));
        }
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", &self.redirect_url),
            ("code_verifier", &attempt.verifier),
        ];
        self.validate_id_token(&self.request_tokens(&grant).await?, ExpectedClaim::Nonce(&attempt.nonce))
    }

    pub(super) async fn refresh(&self, renewal: Renewal) -> Result<Login, Problem> {
        let reply = self.request_tokens(&[("grant_type", "refresh_token"), ("refresh_token", &renewal.refresh_token)]).await?;
        let mut login = self.validate_id_token(&reply, ExpectedClaim::Subject(&renewal.subject))?;
        // Keep the old refresh token if the provider did not rotate it.
        login.renewal.get_or_insert(renewal);
        Ok(login)
    }

    /// Checks the claims of the ID token in `reply` (OpenID Connect Core, sections 3.1.3.7 and 12.2).
    fn validate_id_token(&self, reply: &Value, expected: ExpectedClaim<'_>) -> Result<Login, Problem> {
        let token = reply["id_token"].as_str().ok_or_else(|| refused("the identity provider sent no ID token"))?;
        let payload = token.split('.').nth(1).and_then(|payload| URL_SAFE_NO_PAD.decode(payload).ok());
        let claims: Value = serde_json::from_slice(&payload.unwrap_or_default()).unwrap_or_default();
        let subject = claims["sub"].as_str().ok_or_else(|| refused("the ID token has no subject"))?;
        if claims["iss"] != self.issuer || !self.is_audience(&claims) {
            return Err(refused("the ID token has another issuer, audience or authorized party"));
        }
        match expected {
            ExpectedClaim::Nonce(nonce) if claims["nonce"] != nonce => return Err(refused("the ID token has another nonce")),
            ExpectedClaim::Subject(first) if subject != first => return Err(refused("the renewed ID token is for another user")),
            ExpectedClaim::Nonce(_) | ExpectedClaim::Subject(_) => {}
        }
        let [issued, expires] = ["iat", "exp"].map(|name| claims[name].as_u64().unwrap_or(0));
        let renewal =
            reply["refresh_token"].as_str().map(|token| Renewal { refresh_token: token.to_owned(), subject: subject.to_owned() });
        Ok(Login { token: token.to_owned(), renewal, lifetime_s: expires.saturating_sub(issued) })
    }

    /// Whether the token is for this client. With further audiences, such as the API server, `azp` must name this client.
    fn is_audience(&self, claims: &Value) -> bool {
        let audiences = claims["aud"].as_array().map_or_else(|| std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        let is_party = claims.get("azp").map_or(audiences.len() == 1, |party| *party == self.client_id);
        is_party && audiences.iter().any(|audience| *audience == self.client_id)
    }

    async fn request_tokens(&self, grant: &[(&str, &str)]) -> Result<Value, Problem> {
        let (client, secret) = (self.client().await?, self.read_optional_file("client-secret").await);
        let mut request = client.post(self.discover(&client, "token_endpoint").await?);
        let mut fields = grant.to_vec();
        match secret.trim() {
            "" => fields.push(("client_id", &self.client_id)),
            // Form-encode the ID and secret before Basic authentication (RFC 6749, section 2.3.1).
            secret => {
                let [id, secret] = [self.client_id.as_str(), secret]
                    .map(|text| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>());
                request = request.basic_auth(id, Some(secret));
            }
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        fetch(request.header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(body)).await
    }

    async fn discover(&self, client: &Client, endpoint: &str) -> Result<Url, Problem> {
        let metadata =
            fetch(client.get(format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/')))).await?;
        if metadata["issuer"] != self.issuer {
            return Err(unavailable(format!("it calls its issuer {}", metadata["issuer"])));
        }
        let url = metadata[endpoint].as_str().and_then(|url| Url::parse(url).ok()).filter(|url| url.scheme() == "https");
        url.ok_or_else(|| unavailable(format!("it has no {endpoint} with https")))
    }

    async fn client(&self) -> Result<Client, Problem> {
        let ca = self.read_optional_file("ca.crt").await;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca.as_bytes()).flatten());
        let tls = tokio::task::spawn_blocking(|| regent_certs::client_with_system_roots(roots)).await;
        let tls = tls.map_err(unavailable)?.map_err(unavailable)?;
        Client::builder()
            .tls_backend_preconfigured(tls)
            .https_only(true)
            .redirect(Policy::none())
            .timeout(TIMEOUT)
            .build()
            .map_err(unavailable)
    }

    /// Returns an empty string if the file is missing. Files are read at each login, so a rotation needs no restart.
    async fn read_optional_file(&self, name: &str) -> String {
        let Some(directory) = &self.directory else { return String::new() };
        tokio::fs::read_to_string(directory.join(name)).await.unwrap_or_default()
    }
}

async fn fetch(request: RequestBuilder) -> Result<Value, Problem> {
    let reply = request.send().await.map_err(|error| unavailable(format!("{:#}", anyhow::Error::new(error))))?;
    let status = reply.status();
    let bytes = Limited::new(reqwest::Body::from(reply), MAX_REPLY_BYTES).collect().await.map_err(unavailable)?.to_bytes();
    let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let error = body["error_description"].as_str().or_else(|| body["error"].as_str());
    match (status.as_u16(), error) {
        (200, _) => Ok(body),
        (400 | 401 | 403, Some(error)) => Err(Problem::with_logged_cause(
            StatusCode::UNAUTHORIZED,
            "the identity provider refuses the login",
            error,
            "log in again",
        )),
        _ => Err(unavailable(format!("it answered {status}"))),
    }
}

fn refused(cause: &str) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, cause, "log in again")
}

fn unavailable(cause: impl Display) -> Problem {
    let remedy = "log in with a token, and check the provider and the chart's console.oidc";
    Problem::with_logged_cause(StatusCode::BAD_GATEWAY, "cannot use the identity provider", cause, remedy)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(changes: &Value, expected: ExpectedClaim<'_>) -> Result<Login, Problem> {
        let [issuer, client_id, redirect_url, scopes] = ["https://id", "regent", "", ""].map(str::to_owned);
        let mut claims = json!({ "iss": "https://id", "aud": "regent", "sub": "ada", "nonce": "n" });
        json_patch::merge(&mut claims, changes);
        let token = format!("header.{}.signature", URL_SAFE_NO_PAD.encode(claims.to_string()));
        let oidc = Oidc { issuer, client_id, redirect_url, scopes, directory: None };
        oidc.validate_id_token(&json!({ "id_token": token, "refresh_token": "r" }), expected)
    }

    #[test]
    fn an_id_token_must_be_for_this_client_and_login() {
        for (changes, is_valid) in [
            (json!({}), true),
            (json!({ "aud": ["regent"] }), true),
            (json!({ "aud": ["other", "regent"], "azp": "regent" }), true),
            (json!({ "aud": ["other", "regent"] }), false),
            (json!({ "aud": "other", "azp": "regent" }), false),
            (json!({ "aud": "other" }), false),
            (json!({ "azp": "other" }), false),
            (json!({ "iss": "https://id/" }), false),
            (json!({ "nonce": null }), false),
            (json!({ "sub": null }), false),
        ] {
            assert_eq!(check(&changes, ExpectedClaim::Nonce("n")).is_ok(), is_valid, "{changes}");
        }
    }

    #[test]
    fn token_renewal_cannot_change_the_user() {
        let renewal = check(&json!({}), ExpectedClaim::Nonce("n")).unwrap().renewal.unwrap();
        let renews = |user: &str| check(&json!({ "sub": user, "nonce": null }), ExpectedClaim::Subject(&renewal.subject)).is_ok();
        assert!(renews("ada") && !renews("bob"));
    }

    #[test]
    fn identity_provider_error_details_are_not_sent_to_the_client() {
        assert_eq!(unavailable("one cause"), unavailable("another"));
    }
}
