//! The commands that need no cluster.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use hyper::Uri;
use regent_client::{Connection, Request, StatusCode};
use regent_controller::inject::{KNOWN, first_pod, inject as inject_pod};
use serde_json::Value;
use tokio::time::timeout;

use super::args::InjectArgs;

const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Probes a plain HTTP URL. Fails unless it returns 200.
pub(crate) async fn probe(url: &str) -> anyhow::Result<()> {
    let uri: Uri = url.parse().with_context(|| format!("'{url}' is not a valid URL"))?;
    let host = uri.host().with_context(|| format!("'{url}' has no host: use http://host:port/path"))?;
    if uri.scheme_str() != Some("http") {
        bail!("'{url}': only http:// is supported");
    }
    let request = async {
        let connection = Connection::open((host, uri.port_u16().unwrap_or(80)), None).await?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        anyhow::Ok(connection.send(host, Request::get(path)).await?.status)
    };
    match timeout(PROBE_TIMEOUT, request).await {
        Ok(Ok(StatusCode::OK)) => Ok(()),
        Ok(Ok(status)) => bail!("{url} answered {status}"),
        Ok(Err(error)) => Err(error.context(format!("probe {url}"))),
        Err(_) => bail!("{url} did not answer within 5 s"),
    }
}

/// Prints the pod as the webhook would mutate it.
pub(crate) fn inject(args: &InjectArgs) -> anyhow::Result<()> {
    let text = if args.file == Path::new("-") {
        let mut text = String::new();
        std::io::stdin().read_to_string(&mut text)?;
        text
    } else {
        std::fs::read_to_string(&args.file).with_context(|| format!("read {}", args.file.display()))?
    };
    let input: Value =
        serde_json::from_str(&text).context("the file is not valid JSON: create it with kubectl get -o json, for example")?;
    let mut pod = match input["kind"].as_str() {
        Some("Pod") => input,
        Some("StatefulSet") => first_pod(&input),
        other => bail!("the file contains {}: expected a Pod or a StatefulSet", other.unwrap_or("no object")),
    };
    let injection = inject_pod(&pod, KNOWN, &args.pods.options()?)?;
    for warning in &injection.warnings {
        eprintln!("regent-controller: {warning}");
    }
    json_patch::patch(&mut pod, &injection.patch)?;
    println!("{}", serde_json::to_string_pretty(&pod)?);
    Ok(())
}
