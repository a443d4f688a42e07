//! `regent migrate`: read-only checks of the source server, which can run days before an online migration.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::{Authority, Finding, PreflightReport};
use regent_node::config::source::ConfigSource;
use regent_node::external::ExternalPrimary;
use serde::Serialize;

use crate::server_version;
use crate::server_version::TransferMethod;

/// Lifetime of the local TLS relay's certificate. It only needs to outlast the command.
const CERT_VALIDITY: Duration = Duration::from_secs(24 * 3600);

// Arguments of `regent migrate`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: ConfigSource,
    /// Change nothing. The command is read-only even without this flag.
    #[arg(long)]
    dry_run: bool,
    /// Print the findings as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    engine: EngineKind,
    /// The source server's address.
    from: &'a str,
    version: &'a str,
    #[serde(rename = "holds")]
    contents: &'a str,
    findings: &'a [Finding],
    /// For `database.server_settings` of all members.
    settings: &'a BTreeMap<String, String>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let config = args.source.load()?;
    let move_in = config.move_in.as_ref().with_context(|| {
        Reason::ConfigInvalid.tag("the configuration has no `source` section: specify the source server there")
    })?;
    let me = config.configured_id().unwrap_or(MemberId(1));
    let members: Vec<MemberId> =
        config.members.iter().filter(|member| !member.witness).map(|member| MemberId(member.id)).collect();
    let engine = regent_node::setup::make_engine(&config, me)?
        .with_context(|| Reason::WrongMember.tag("a witness has no database: run this on another member"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Connections that verify the source's certificate go through a local TLS relay, so issue a certificate for the relay.
    engine.replication_tls().set_certificate(Authority::ephemeral()?.issue(&["127.0.0.1".to_owned()], CERT_VALIDITY)?);
    let external = runtime.block_on(ExternalPrimary::discover(move_in, &config.directory)).map_err(|message| anyhow!(message))?;
    let endpoint = external.trusted_endpoint(&*engine)?;
    let unsupported = || format!("{} does not support this kind of migration", config.engine);
    let (PreflightReport { mut findings, holds: contents, heritage: source }, method) = match move_in.logical {
        true => (
            runtime.block_on(engine.logical_migration(&endpoint, "").with_context(unsupported)?.examine())?,
            TransferMethod::Logical,
        ),
        false => (
            runtime.block_on(engine.external_server(&endpoint).with_context(unsupported)?.run_preflight(&members))?,
            TransferMethod::CloneOrDump,
        ),
    };
    // Skip the version check in a pod, whose agent container has no server binary. The member that copies the data checks it.
    if !args.source.is_pod() {
        findings.extend(server_version::compare(&config, &source, method));
    }
    findings.sort_by_key(|finding| !finding.refuses);
    findings.extend(move_in.advice().map(|advice| Finding::warning(advice, "")));
    let report = Report {
        engine: config.engine,
        from: &external.address(),
        version: &source.version,
        contents: &contents,
        findings: &findings,
        settings: &source.settings,
    };
    if args.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        report.print();
    }
    let refused = findings.iter().filter(|finding| finding.refuses).count();
    ensure!(
        refused == 0,
        Reason::SourceNotEligible.tag(format!("the migration is blocked by {refused} of these findings; nothing was changed"))
    );
    if !args.json {
        println!(
            "\nNothing blocks the migration. Start all members with empty data directories: `systemctl enable --now \
             regent-supervisor regent-agent`, or `regent run {}`",
            args.source
        );
    }
    Ok(())
}

impl Report<'_> {
    fn print(&self) {
        println!("{} {} at {}: {}", self.engine, self.version, self.from, self.contents);
        for (title, refuses) in [("Blocks the migration:", true), ("Good to know:", false)] {
            let group: Vec<&Finding> = self.findings.iter().filter(|finding| finding.refuses == refuses).collect();
            if !group.is_empty() {
                println!("\n{title}");
                group.iter().for_each(|finding| println!("  * {finding}"));
            }
        }
        if !self.settings.is_empty() {
            println!("\nParameters set on the source, for `database.server_settings` of all members:");
            self.settings.iter().for_each(|(name, value)| println!("  {name}: {}", serde_json::json!(value)));
        }
    }
}
