//! A server outside that members of the MySQL family read a dump of: what is asked before, and who watches it. How the dump is made stands
//! with each engine.

use std::time::Duration;

use regent_core::EngineKind;
use regent_core::versions::Version;
use regent_supervisor::protocol::{Ask, Done, Job, Tool};
use tokio::time::{Instant, sleep};

use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::my_session::{Call, Session, Target};

pub(crate) const DOING: &str = "copy the server outside";
/// Questions.
pub(crate) const ASKS: Duration = Duration::from_secs(60);
/// Nothing has come for so long: one large row, or a lock, takes less.
const STALLED: Duration = Duration::from_secs(1800);
const LOOK_AGAIN: Duration = Duration::from_secs(2);
/// Room beside the rows themselves: redo log, undo growth. Bytes.
const SPARE: u64 = 256 << 20;

/// Tables of the database `mysql` that describe one server, or come as statements. All others come along: accounts, time zones, and those
/// that people or a provider have made there, whose changes are in the log.
pub(crate) const STAY_BEHIND: &str = "^((general|slow)_log.*|(gtid|help|ndb|replication|slave|spider|wsrep)_.*|(engine|server)_cost|\
    (innodb_index|innodb_table|column|index|table)_stats|event|proc|host|transaction_registry)$";

/// The versions of the member's own program and of the server outside, which says `outside`; `None` where one does not tell.
///
/// # Errors
/// The one takes no dump of the other.
pub(crate) async fn versions(
    host: &dyn Host,
    kind: EngineKind,
    outside: &str,
) -> Result<Option<(Version, Version)>, EngineError> {
    let (tool, later) = match kind {
        EngineKind::Mariadb => (Tool::Mariadbd, "a later one"),
        _ => (Tool::Mysqld, "the next one"),
    };
    let args = ["--no-defaults", "--version"].map(str::to_owned).to_vec();
    let timeout_ms = u64::try_from(ASKS.as_millis()).unwrap_or(u64::MAX);
    let job = Job::Tool { tool, args, env: Vec::new(), secrets: Vec::new(), stdout: None, stdin: None, timeout_ms };
    let said = match host.ask(Ask::Run(job), ASKS * 2).await? {
        Done::JobDone { code: 0, tail } => tail,
        // Whatever is wrong with it shows when it is started.
        _ => return Ok(None),
    };
    let Some((own, old)) = Version::of(&said).zip(Version::of(outside)) else { return Ok(None) };
    if own.reads_dump_of(old, kind) {
        return Ok(Some((own, old)));
    }
    let (own, old) = (own.shown(kind), old.shown(kind));
    let detail =
        format!("the server outside is {old}, and this member's program {own}: install the same series here, or {later}");
    Err(EngineError::new(DOING, Fault::Refused, detail))
}

/// Whether a complete copy lies there already, whose swap was interrupted when the old data were gone.
///
/// # Errors
/// There is none, and no room for one of `bytes`.
pub(crate) async fn is_there(host: &dyn Host, bytes: u64) -> Result<bool, EngineError> {
    let free = match host.ask(Ask::Run(Job::Inspect), ASKS).await? {
        Done::Inspected { empty: true, has_new: true, .. } => return Ok(true),
        Done::Inspected { free_bytes, .. } => free_bytes,
        other => return Err(EngineError::new(DOING, Fault::Tool, format!("an unexpected reply: {other:?}"))),
    };
    let needed = bytes + bytes / 5 + SPARE;
    if free < needed {
        let detail = format!("the copy needs {} MiB, {} MiB are free", needed >> 20, free >> 20);
        return Err(EngineError::new(DOING, Fault::DiskFull, detail));
    }
    Ok(false)
}

/// The statement that tells where the binary log of a server of `version` ends: MySQL has another name for it from 8.2 on.
pub(crate) fn log_status(kind: EngineKind, version: &str) -> &'static str {
    let is_renamed = kind == EngineKind::Mysql && Version::of(version).is_some_and(|version| version >= Version(8, 2, 0));
    if is_renamed { "SHOW BINARY LOG STATUS" } else { "SHOW MASTER STATUS" }
}

/// Bytes of all tables.
pub(crate) async fn size(session: &mut Session, call: &Call, kind: EngineKind) -> Result<u64, EngineError> {
    let tablespaces = if kind == EngineKind::Mariadb { "INNODB_SYS_TABLESPACES" } else { "INNODB_TABLESPACES" };
    let sql = format!("SELECT CAST(COALESCE(SUM(FILE_SIZE), 0) AS UNSIGNED) AS bytes FROM information_schema.{tablespaces}");
    Ok(session.row(call, &sql).await?.and_then(|row| row.number("bytes")).unwrap_or(0))
}

/// Which databases are dumped: the server's own first, without [`STAY_BEHIND`], then all but those of `left_out`, a list as SQL has it.
pub(crate) async fn what(session: &mut Session, call: &Call, left_out: &str) -> Result<Vec<String>, EngineError> {
    // MariaDB's `user` is a view.
    let others = format!(
        "SELECT TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'mysql' \
         AND (TABLE_TYPE = 'VIEW' OR TABLE_NAME REGEXP '{STAY_BEHIND}')"
    );
    let databases = format!("SELECT SCHEMA_NAME AS name FROM information_schema.SCHEMATA WHERE SCHEMA_NAME NOT IN {left_out}");
    let mut args: Vec<String> =
        session.rows(call, &others).await?.iter().map(|row| format!("--ignore-table=mysql.{}", row.text("name"))).collect();
    args.extend(["--databases", "--", "mysql"].map(str::to_owned));
    args.extend(session.rows(call, &databases).await?.iter().map(|row| row.text("name").to_owned()));
    Ok(args)
}

/// An option file by which the dump program, or the client that reads the dump, gets in.
pub(crate) fn login_file((user, password): (&str, &Secret), (host, port): (&str, u16), more: &str) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"));
    let (user, password, host) = (quoted(user), quoted(password.reveal()), quoted(host));
    format!(
        "[client]\nuser={user}\npassword={password}\nhost={host}\nport={port}\nprotocol=tcp\ndefault-character-set=utf8mb4\n{more}"
    )
}

/// Reports how far the server that reads the dump has come; ends only when it has stalled.
pub(crate) async fn watch(host: &dyn Host, reader: &Target, kind: EngineKind, whole: u64) -> EngineError {
    let (mut last, mut moved) = (0, Instant::now());
    while moved.elapsed() < STALLED {
        sleep(LOOK_AGAIN).await;
        let call = Call::new(DOING, ASKS);
        let asked = async {
            let mut session = reader.connect(&call).await?;
            size(&mut session, &call, kind).await
        };
        // It may be busy, or not be there yet.
        let Ok(bytes) = asked.await else { continue };
        if bytes != last {
            (last, moved) = (bytes, Instant::now());
        }
        host.progress(share(bytes, whole).min(0.98), &format!("{} of about {} MiB copied", bytes >> 20, whole >> 20));
    }
    EngineError::new(DOING, Fault::Timeout, format!("nothing came for {} s", STALLED.as_secs()))
}

/// 0..=1.
#[expect(clippy::cast_precision_loss, reason = "a share for people")]
pub(crate) fn share(copied: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { (copied as f64 / whole as f64).min(1.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_one_word() {
        let text = login_file(("mover", &Secret::new("a\"b\\c#d")), ("old", 3306), "ssl-mode=REQUIRED\n");
        assert!(
            text.contains("\npassword=\"a\\\"b\\\\c#d\"\nhost=\"old\"\n") && text.ends_with("\nssl-mode=REQUIRED\n"),
            "{text}"
        );
    }
}
