//! Starts a former primary. It discards unacknowledged transactions ([`regent_supervisor::binlog`]) and rejoins without a
//! reclone.
//!
//! ```text
//!   Start ──► started                            the successor has all, or the end of the log cannot be given up
//!         └─► undecided ──► InnoDB recovers, says where its last commit ends, and the server gives up ──► Start
//! ```
//!
//! The server's own way (`--init-rpl-role=SLAVE`) also removes what was acknowledged, which its receiver would then drop as its own.

use std::time::Duration;

use regent_core::Position;
use regent_core::versions::Version;
use regent_supervisor::protocol::{Ask, Done, Replaced, Start, Tool};

use super::copy::{ask, tool};
use super::launch;
use crate::READ_LOG;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;

const DOING: &str = "ask InnoDB for its last commit";
/// The server ends over an option that it does not know: after its engines have recovered, before it decides what they have prepared.
const UNKNOWN: &str = "--regent-only-looks";
/// What it does here, its start need not do.
const RECOVERY: Duration = Duration::from_secs(12 * 3600);

/// See [`crate::traits::Lifecycle::start_behind`].
pub(super) async fn start(host: &dyn Host, config: &Config, start: Start, successor: &Position) -> Result<(), EngineError> {
    let server = u32::try_from(config.member.0).unwrap_or(u32::MAX);
    let successor_holds = if let Position::Mariadb(held) = successor { held.newest_of(0, server) } else { 0 };
    let with = |committed| {
        let replaced = (successor_holds > 0).then(|| Box::new(Replaced { server, successor_holds, committed }));
        Start { replaced, ..start.clone() }
    };
    if host.ask(Ask::Start(with(None)), READ_LOG).await? != Done::Undecided {
        return Ok(());
    }
    let committed = last_commit(host, config).await?;
    if committed.is_none() {
        tracing::warn!("InnoDB does not report its last commit: the server starts with all its writes, and will be recloned");
    }
    let start = if committed.is_some() { with(committed) } else { start };
    host.ask(Ask::Start(start), READ_LOG).await.map(drop)
}

/// Only the first start after a crash tells it.
async fn last_commit(host: &dyn Host, config: &Config) -> Result<Option<(String, u64)>, EngineError> {
    if !tells_right(&said(host, vec!["--no-defaults".to_owned(), "--version".to_owned()], READ_LOG).await?) {
        return Ok(None);
    }
    let mut args = launch::start(config).args;
    // At its end it removes its list of half-done definitions, by which the start has yet to undo them: it gets another.
    args.extend([format!("--log-ddl-recovery={}", config.run_dir.join("no-ddl.log").display()), UNKNOWN.to_owned()]);
    Ok(place(&said(host, args, RECOVERY).await?))
}

async fn said(host: &dyn Host, args: Vec<String>, limit: Duration) -> Result<String, EngineError> {
    match ask(host, DOING, tool(Tool::Mariadbd, args, limit), limit).await? {
        // A crash is left to the start, which tells why. Whoever has ended it wants no start.
        Done::JobDone { code, tail } if code >= 0 || tail.contains("got signal") => Ok(tail),
        _ => Err(EngineError::new(DOING, Fault::Tool, "the server was terminated meanwhile")),
    }
}

/// Releases of 2023 and before name the commit whose page was written last, which may be an earlier one. These are a year newer.
fn tells_right(version: &str) -> bool {
    let is_new = |its| (Version(10, 11, 10)..Version(11, 0, 0)).contains(&its) || its >= Version(11, 4, 4);
    version.contains(" Ver ") && Version::of(version).is_some_and(is_new)
}

/// From the words of a server that has ended over [`UNKNOWN`], and so has come through its recovery.
fn place(words: &str) -> Option<(String, u64)> {
    let (_, rest) = words.rsplit_once("InnoDB: Last binlog file '").filter(|(_, rest)| rest.contains(UNKNOWN))?;
    let (name, end) = rest.lines().next()?.split_once("', position ")?;
    Some((name.to_owned(), end.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_that_came_through_its_recovery_is_believed() {
        let told =
            "0 [Note] InnoDB: Last binlog file './binlog.000001', position 997\n0 [Note] InnoDB: Opened 3 undo tablespaces\n";
        let end = "0 [ERROR] mariadbd: unknown option '--regent-only-looks'\n0 [ERROR] Aborting\n";
        assert_eq!(place(&format!("{told}{end}")), Some(("./binlog.000001".to_owned(), 997)));
        assert_eq!((place(told), place(end)), (None, None));
    }

    #[test]
    fn an_old_release_or_one_that_says_nothing_is_not_asked() {
        let says =
            |number| tells_right(&format!("/usr/sbin/mariadbd  Ver {number}-MariaDB-0+deb13u1 for debian-linux-gnu on x86_64"));
        assert_eq!(["11.8.9", "10.11.18", "10.11.5", "11.1.2"].map(says), [true, true, false, false]);
        assert!(!tells_right(""));
    }
}
