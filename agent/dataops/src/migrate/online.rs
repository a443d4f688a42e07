//! `regent move-in`: read-only checks of the source server, which can run days before an online migration.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::{Authority, Examined, Finding};
use regent_node::config::source::Source;
use regent_node::external::ExternalPrimary;
use serde::Serialize;

use crate::server_version;
use crate::server_version::TransferMethod;

/// Longer than the command takes.
const LIVES: Duration = Duration::from_secs(24 * 3600);

// Arguments of `regent move-in`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: Source,
    /// Change nothing. The command is read-only even without this flag.
    #[arg(long)]
    dry_run: bool,
    /// Print the findings as JSON.
    #[arg(long)]
    json: bool,
}

/// Everything that was found out.
#[derive(Serialize)]
struct Report<'a> {
    engine: EngineKind,
    from: &'a str,
    version: &'a str,
    holds: &'a str,
    findings: &'a [Finding],
    /// For `database.server_settings` of all members.
    settings: &'a BTreeMap<String, String>,
}

/// Runs the command.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let config = args.source.load()?;
    let move_in = config.move_in.as_ref().with_context(|| {
        Reason::ConfigInvalid.tag("the configuration has no `move_in` section: specify the source server there")
    })?;
    let me = config.written_id().unwrap_or(MemberId(1));
    let members: Vec<MemberId> =
        config.members.iter().filter(|member| !member.witness).map(|member| MemberId(member.id)).collect();
    let engine = regent_node::setup::make_engine(&config, me)?
        .with_context(|| Reason::WrongMember.tag("a witness has no database: run this on another member"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Its sessions to a server that is verified go by one of their own.
    engine.wire().certify(Authority::fleeting()?.issue(&["127.0.0.1".to_owned()], LIVES)?);
    let known = runtime.block_on(ExternalPrimary::find(move_in, &config.directory)).map_err(|message| anyhow!(message))?;
    let place = known.reach(&*engine)?;
    let cannot = || format!("{} does not support this kind of migration", config.engine);
    let (Examined { mut findings, holds, heritage }, gets) = match move_in.logical {
        true => (runtime.block_on(engine.logical(&place, "").with_context(cannot)?.examine())?, TransferMethod::Rows),
        false => (runtime.block_on(engine.outside(&place).with_context(cannot)?.examine(&members))?, TransferMethod::Copy),
    };
    // The agent's container in a pod has no server. The member that copies looks.
    if !args.source.is_pod() {
        findings.extend(server_version::compare(&config, &heritage, gets));
    }
    findings.sort_by_key(|finding| !finding.refuses);
    findings.extend(move_in.advice().map(|advice| Finding::tell(advice, "")));
    let report = Report {
        engine: config.engine,
        from: &known.address(),
        version: &heritage.version,
        holds: &holds,
        findings: &findings,
        settings: &heritage.settings,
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

// === impl Report ===

impl Report<'_> {
    fn print(&self) {
        println!("{} {} at {}: {}", self.engine, self.version, self.from, self.holds);
        for (title, refuses) in [("Blocks the migration:", true), ("Good to know:", false)] {
            let part: Vec<&Finding> = self.findings.iter().filter(|finding| finding.refuses == refuses).collect();
            if !part.is_empty() {
                println!("\n{title}");
                part.iter().for_each(|finding| println!("  * {finding}"));
            }
        }
        if !self.settings.is_empty() {
            println!("\nParameters set on the source, for `database.server_settings` of all members:");
            self.settings.iter().for_each(|(name, value)| println!("  {name}: {}", serde_json::json!(value)));
        }
    }
}
