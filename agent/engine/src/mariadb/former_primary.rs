//! Starts a former primary. It discards unacknowledged transactions ([`regent_supervisor::binlog`]) and rejoins without a
//! reclone.
//!
//! ```text
//!   Start ──► started                            the new primary has everything, or the binlog's tail cannot be discarded
//!         └─► undecided ──► InnoDB recovers and reports the end of its last commit, then the server exits ──► Start
//! ```
//!
//! The built-in `--init-rpl-role=SLAVE` is not used. It also removes acknowledged transactions, which the receiver would then
//! skip because they have its own server ID.

use std::time::Duration;

use regent_core::Position;
use regent_core::versions::Version;
use regent_supervisor::protocol::{FormerPrimary, Rpc, RpcReply, Start, Tool};

use super::copy::{run_job, tool_job};
use super::launch;
use crate::LOG_SCAN_TIMEOUT;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;

const ACTION: &str = "ask InnoDB for its last commit";
/// An unknown option makes the server exit after its storage engines have recovered, but before it resolves prepared transactions.
const ABORT_OPTION: &str = "--regent-only-looks";
/// Timeout for the server run that only performs InnoDB's crash recovery. The real start does not have to repeat that work.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// See [`crate::traits::Lifecycle::start_as_former_primary`].
pub(super) async fn start(host: &dyn Host, config: &Config, start: Start, successor: &Position) -> Result<(), EngineError> {
    let server = u32::try_from(config.member.0).unwrap_or(u32::MAX);
    let successor_holds = if let Position::Mariadb(gtids) = successor { gtids.newest_of(0, server) } else { 0 };
    let start_at = |committed| {
        let replaced = (successor_holds > 0).then(|| Box::new(FormerPrimary { server, successor_holds, committed }));
        Start { replaced, ..start.clone() }
    };
    if host.call_supervisor(Rpc::Start(start_at(None)), LOG_SCAN_TIMEOUT).await? != RpcReply::Undecided {
        return Ok(());
    }
    let committed = last_commit(host, config).await?;
    if committed.is_none() {
        tracing::warn!("InnoDB does not report its last commit: the server starts with all its writes, and will be recloned");
    }
    let start = if committed.is_some() { start_at(committed) } else { start };
    host.call_supervisor(Rpc::Start(start), LOG_SCAN_TIMEOUT).await.map(drop)
}

/// Runs InnoDB's recovery to learn the binlog position of its last commit, which it reports only on the first start after a crash.
async fn last_commit(host: &dyn Host, config: &Config) -> Result<Option<(String, u64)>, EngineError> {
    if !reports_last_commit(
        &server_output(host, vec!["--no-defaults".to_owned(), "--version".to_owned()], LOG_SCAN_TIMEOUT).await?,
    ) {
        return Ok(None);
    }
    let mut args = launch::start_for_setup(config).args;
    // On exit the server deletes its DDL recovery log, which the real start needs to undo interrupted DDL. So give this run a
    // dummy path.
    args.extend([format!("--log-ddl-recovery={}", config.run_dir.join("no-ddl.log").display()), ABORT_OPTION.to_owned()]);
    Ok(parse_commit(&server_output(host, args, RECOVERY_TIMEOUT).await?))
}

async fn server_output(host: &dyn Host, args: Vec<String>, timeout: Duration) -> Result<String, EngineError> {
    match run_job(host, ACTION, tool_job(Tool::Mariadbd, args, timeout), timeout).await? {
        // Tolerate a crash, whose cause the real start will report. Fail after a deliberate kill, so that no start follows.
        RpcReply::JobDone { code, tail } if code >= 0 || tail.contains("got signal") => Ok(tail),
        _ => Err(EngineError::new(ACTION, Fault::Tool, "the server was terminated meanwhile")),
    }
}

/// Whether the server that printed this `--version` output reliably reports its last commit. Releases up to 2023 report the
/// commit whose page was written last, which may not be the last commit. The versions accepted here are a year newer.
fn reports_last_commit(version: &str) -> bool {
    let is_new = |release| (Version(10, 11, 10)..Version(11, 0, 0)).contains(&release) || release >= Version(11, 4, 4);
    version.contains(" Ver ") && Version::of(version).is_some_and(is_new)
}

/// Parses the binlog file and offset of InnoDB's last commit. Accepts only the output of a server that exited on
/// [`ABORT_OPTION`], and so has completed its recovery.
fn parse_commit(output: &str) -> Option<(String, u64)> {
    let (_, rest) = output.rsplit_once("InnoDB: Last binlog file '").filter(|(_, rest)| rest.contains(ABORT_OPTION))?;
    let (name, end) = rest.lines().next()?.split_once("', position ")?;
    Some((name.to_owned(), end.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_position_is_trusted_only_after_complete_recovery() {
        let recovery =
            "0 [Note] InnoDB: Last binlog file './binlog.000001', position 997\n0 [Note] InnoDB: Opened 3 undo tablespaces\n";
        let abort = "0 [ERROR] mariadbd: unknown option '--regent-only-looks'\n0 [ERROR] Aborting\n";
        assert_eq!(parse_commit(&format!("{recovery}{abort}")), Some(("./binlog.000001".to_owned(), 997)));
        assert_eq!((parse_commit(recovery), parse_commit(abort)), (None, None));
    }

    #[test]
    fn last_commit_of_an_old_or_unknown_version_is_not_trusted() {
        let check = |number| {
            reports_last_commit(&format!("/usr/sbin/mariadbd  Ver {number}-MariaDB-0+deb13u1 for debian-linux-gnu on x86_64"))
        };
        assert_eq!(["11.8.9", "10.11.18", "10.11.5", "11.1.2"].map(check), [true, true, false, false]);
        assert!(!reports_last_commit(""));
    }
}
