//! Forwards a request to the gateway, with the user's token.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use regent_access::CLIENT_ADDRESS;
use regent_client::Connection;
use rustls::pki_types::ServerName;
use serde_json::Value;
use tokio::time::timeout;

use crate::cluster::trust::Trust;
use crate::http::{Reply, reply};
use crate::rest::problem::Problem;
use crate::rest::{bearer_header, read_json, route};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Connecting is retried, because a gateway pod on a lost node stays in the Service for a while. Users need the console during
/// just such an outage.
const CONNECT_ATTEMPTS: usize = 3;

/// Where the gateway is.
pub struct Relay {
    /// `host:port`.
    pub address: String,
    /// The CA that signs only the gateway's certificate. It is read for each request, because it is rotated.
    pub ca_file: PathBuf,
}

impl Relay {
    /// Sends the request at most once. Only connecting is retried.
    pub(super) async fn forward(&self, request: Request<Incoming>) -> Result<Reply, Problem> {
        let (head, body) = request.into_parts();
        let (header, body) = (bearer_header(&head.headers)?, Value::from(read_json(body).await?));
        let token = header.to_str().ok().and_then(|header| header.split_once(' ')).map(|(_, token)| token);
        let (query, client) = (head.uri.query().unwrap_or_default(), head.extensions.get::<IpAddr>().map(IpAddr::to_string));
        // Append the client address last: the last duplicate parameter wins, so a caller cannot forge it.
        let path = format!("{}?{query}&{CLIENT_ADDRESS}={}", head.uri.path(), client.unwrap_or_default());
        let connection = self.connect().await.map_err(|error| {
            let detail = "cannot reach the console's gateway";
            Problem::with_logged_cause(
                StatusCode::SERVICE_UNAVAILABLE,
                detail,
                error,
                "check the gateway's pods in Regent's namespace",
            )
        })?;
        let request = regent_client::Request { method: head.method.clone(), path: &path, token, body: Some(&body) };
        let answer = connection.send(&self.address, request).await.map_err(|error| {
            let detail = "the console's gateway sent no complete reply";
            Problem::with_logged_cause(
                StatusCode::GATEWAY_TIMEOUT,
                detail,
                error,
                "check whether the request took effect, then retry",
            )
        })?;
        let is_csv = answer.status.is_success() && route::parse_query(query).get("csv").is_some_and(|csv| csv == "true");
        Ok(reply(answer.status, if is_csv { "text/csv; charset=utf-8" } else { "application/json" }, answer.body))
    }

    async fn connect(&self) -> Result<Connection, String> {
        let ca = tokio::fs::read_to_string(&self.ca_file).await.map_err(|error| format!("cannot read its CA: {error}"))?;
        let tls = (Trust::from_pem(Some(&ca)).connector().clone(), ServerName::try_from("gateway").expect("a valid DNS name"));
        let mut failure = format!("no connection within {CONNECT_TIMEOUT:?}");
        for _ in 0..CONNECT_ATTEMPTS {
            match timeout(CONNECT_TIMEOUT, Connection::open(self.address.as_str(), Some(tls.clone()))).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => failure = error.to_string(),
                Err(_) => {}
            }
        }
        Err(failure)
    }
}
