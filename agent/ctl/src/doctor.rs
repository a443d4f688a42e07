//! `regentctl doctor`: checks a cluster, and gives a remedy for each problem.
//!
//! ```text
//!   gather (API, port probes) ──► Facts ──► checks (pure) ──► Report ──► text or JSON, exit code, support bundle
//! ```

mod bundle;
mod checks;
mod facts;
mod gather;
mod probe;
mod redact;
mod report;

use std::path::PathBuf;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::terminal;

pub(crate) const HELP: &str = "Examples:
  regentctl doctor
  regentctl doctor --output json
  regentctl doctor --bundle support.tar.gz

Exit codes:
  0  every check passed or does not apply
  1  a check failed
  2  invalid usage, or the bundle could not be written
  3  no agent responded
  4  the credentials are unreadable, or every agent refused them
  5  no check failed, but one could not run
  6  there are only warnings";

#[derive(Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Also write a support bundle (tar.gz) without secrets to this file, which must not exist.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
}

pub(crate) async fn run(client: &Client, args: &DoctorArgs, output: Output) -> Result<(), Failure> {
    args.bundle.as_deref().map(bundle::check_path).transpose()?;
    // Keep control characters: the bundle's redaction needs line breaks, and the report's table strips them itself.
    let client = &client.verbatim();
    let facts = gather::collect_facts(client).await;
    let report = checks::run(&facts);
    crate::print(output, &report, || report.text())?;
    if let Some(path) = &args.bundle {
        bundle::write(path, client, &facts, &report).await?;
        terminal::note(&format!("regentctl: wrote the support bundle {}", path.display()));
    }
    let is_denied = |agent: &facts::Agent| matches!(agent.cluster, Err(facts::Missing::Denied(_)));
    match (&facts.cluster, report.status.exit_code()) {
        (None, _) if facts.agents.iter().all(is_denied) => Err(Failure::Denied("the agents refused the credentials".to_owned())),
        (None, _) => Err(Failure::Unreachable("no agent responded".to_owned())),
        (_, 0) => Ok(()),
        (_, code) => Err(Failure::Findings { code, summary: report.summary() }),
    }
}
