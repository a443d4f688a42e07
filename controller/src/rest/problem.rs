//! RFC 9457 error responses with a remedy.

use std::fmt::Display;

use hyper::StatusCode;
use hyper::header::{HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use serde_json::json;

use crate::client::ApiError;
use crate::http::{Reply, reply};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    status: StatusCode,
    detail: String,
    remedy: &'static str,
    /// The `Allow` header of a 405 reply.
    allowed_methods: Option<&'static str>,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, detail: &str, remedy: &'static str) -> Self {
        Self { status, detail: detail.to_owned(), remedy, allowed_methods: None }
    }

    /// Logs `cause` and leaves it out of the response, because the HTTP client may not be authenticated.
    pub(crate) fn with_logged_cause(status: StatusCode, detail: &'static str, cause: impl Display, remedy: &'static str) -> Self {
        tracing::warn!(cause = cause.to_string(), "{detail}");
        Self::new(status, &format!("{detail}: see the log of the Database API"), remedy)
    }

    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "there is no such path", "GET /openapi.json lists them")
    }

    pub(crate) fn not_allowed(methods: &'static str) -> Self {
        let detail = "method not allowed for this path";
        Self {
            allowed_methods: Some(methods),
            ..Self::new(StatusCode::METHOD_NOT_ALLOWED, detail, "GET /openapi.json lists them")
        }
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    pub(crate) fn reply(self) -> Reply {
        let body = json!({
            "type": "about:blank", "title": self.status.canonical_reason(), "status": self.status.as_u16(),
            "detail": self.detail, "remedy": self.remedy,
        });
        let mut response = reply(self.status, "application/problem+json", body.to_string());
        let headers = response.headers_mut();
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("5"));
        }
        match self.allowed_methods {
            Some(methods) => super::with_allow(response, methods),
            None => response,
        }
    }
}

impl From<ApiError> for Problem {
    /// Keeps the API server's message, which names the field or permission.
    fn from(error: ApiError) -> Self {
        let Some(code) = error.code() else {
            let status = match error {
                ApiError::Timeout(_) => StatusCode::GATEWAY_TIMEOUT,
                ApiError::Kube { .. } => StatusCode::BAD_GATEWAY,
            };
            tracing::warn!(%error, "cannot send the request to the API server");
            return Self::new(status, "the API server does not answer", "check whether the request took effect, then retry");
        };
        let detail = match &error {
            ApiError::Kube { source, .. } => match &**source {
                kube::Error::Api(status) => status.message.clone(),
                other => other.to_string(),
            },
            ApiError::Timeout(_) => error.to_string(),
        };
        let remedy = match code {
            401 => "the token is invalid or expired: get a new one",
            403 if detail.contains("exceeded quota") => "ask for a larger quota, or delete what is not needed",
            403 if detail.contains("status unknown for quota") => {
                "Kubernetes has not counted a new quota yet: retry in 5 minutes"
            }
            403 if detail.contains("resource \"secrets\"") => "ask for the role regent-admin in this namespace",
            403 if detail.contains(" cannot ") && detail.contains(" resource ") => {
                "ask for the role regent-edit in this namespace, or regent-view for reading"
            }
            403 => "a policy of this cluster forbids it for all users: its message says what to change",
            404 => "GET /api/v1/databases lists the databases",
            409 => "it was modified concurrently: read it again",
            429 | 500.. => "retry in a few seconds",
            _ => "correct it: `kubectl explain database.spec` and GET /openapi.json describe each field",
        };
        Self::new(StatusCode::from_u16(code).unwrap_or(StatusCode::BAD_GATEWAY), &detail, remedy)
    }
}
