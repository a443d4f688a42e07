//! `regentctl certs database-ca`: the CA file for database clients.

use std::collections::BTreeSet;

use regent_core::view::SiteView;
use serde_json::json;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::terminal;

const HINT: &str = "hint: a new server needs a few seconds, and all agents must be upgraded. \
    A server with your own certificate is verified with your own CA";

pub(crate) async fn print(client: &Client, output: Output) -> Result<(), Failure> {
    let site: SiteView = client.get("/site").await?;
    // Print every distinct CA. Servers differ only while an administrator replaces the CA.
    let certificates: BTreeSet<&str> = site.servers.values().map(|tls| tls.database_ca.as_str()).collect();
    let pem: String = certificates.into_iter().collect();
    if pem.is_empty() {
        return Err(Failure::Refused(format!("no server uses the database CA\n{HINT}")));
    }
    for (address, _) in site.servers.iter().filter(|(_, tls)| tls.database_ca.is_empty()) {
        terminal::note(&format!("regentctl: warning: this CA does not verify the server at {address}\n{HINT}"));
    }
    crate::print(output, &json!({ "certificate": pem }), || pem.clone())
}
