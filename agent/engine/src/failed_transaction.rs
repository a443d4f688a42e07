//! The transaction at which a replay has stopped.

use crate::error_text::without_values;

/// MySQL and MariaDB applier errors that a retry can cure.
const TRANSIENT_ERRORS: &[u64] = &[
    3, 1021, 1026, 1030, 1114, 1180, 1595, 1598, // A full or failing disk
    23, 1004, 1016, 1037, 1038, 1041, 1135, 1206, 1637, // No memory, files, threads or undo slots
    1205, 1213, 1613, 1614, 1689, // Locks
    1053, 1317, 1927, 1969, 3024, // A shutdown, a killed thread or a time limit
    1290, 1836, // A read-only server
    1756, 1964, 3030, // The failure of another worker
];
/// Errors that need a reclone although the transaction is not at fault: a damaged relay log, and an errant GTID.
const REPLICA_ERRORS: [u64; 3] = [1594, 13121, 1950];
/// The transient errors of PostgreSQL, whose log has no error codes.
const LOCAL_MESSAGES: [&str; 4] = ["No space left", "Input/output error", "out of memory", "Permission denied"];

/// A transaction that the server has received whole, and cannot apply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedTransaction {
    /// A GTID, or the LSN of a WAL record.
    pub id: String,
    /// The server's message, without row values.
    pub error: String,
}

/// Whether an applier would stop at this error again, so that the replica needs a reclone. That is assumed of every unknown error.
pub(crate) fn is_permanent(number: u64) -> bool {
    number != 0 && !TRANSIENT_ERRORS.contains(&number)
}

impl FailedTransaction {
    /// Whether an applier error with this number can be the transaction's fault.
    pub(crate) fn can_cause(number: u64) -> bool {
        is_permanent(number) && !REPLICA_ERRORS.contains(&number)
    }

    /// Fails unless the applier has `failed` at `gtid`.
    pub(crate) fn require(failed: Option<Self>, gtid: &str) -> Result<(), crate::EngineError> {
        let other = || crate::EngineError::new("skip a transaction", crate::Fault::Refused, "the applier has not stopped there");
        failed.filter(|failed| failed.id == gtid).map(drop).ok_or_else(other)
    }

    pub(crate) fn new(id: &str, error: &str) -> Self {
        Self { id: id.to_owned(), error: without_values(error) }
    }

    /// Finds the WAL record whose replay ended a PostgreSQL server. `output` is the end of its log.
    #[must_use]
    pub fn from_postgres_output(output: &str) -> Option<Self> {
        let lines: Vec<&str> = output.lines().collect();
        let (index, error) = lines
            .iter()
            .enumerate()
            .find_map(|(index, line)| Some((index, line.split_once("PANIC: ").or_else(|| fatal(line))?.1)))?;
        let lsn = lines[index..].iter().take(4).find_map(|line| line.split_once("WAL redo at ")?.1.split(' ').next())?;
        (!LOCAL_MESSAGES.iter().any(|message| error.contains(message))).then(|| Self::new(lsn, error.trim()))
    }
}

/// Splits a `FATAL` line, unless it only tells a client that the server is starting.
fn fatal(line: &str) -> Option<(&str, &str)> {
    line.split_once("FATAL: ").filter(|(_, message)| !message.contains("the database system is"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_wal_record_is_named_unless_the_machine_is_at_fault() {
        let failed = |error: &str| {
            FailedTransaction::from_postgres_output(&format!(
                "FATAL:  the database system is starting up\n{error}\nCONTEXT:  WAL redo at 0/3000148 for Heap/INSERT: off: 9"
            ))
        };
        assert_eq!(
            failed("PANIC:  invalid max offset number"),
            Some(FailedTransaction::new("0/3000148", "invalid max offset number"))
        );
        assert_eq!(failed("FATAL:  could not extend file \"base/5/9\": No space left on device"), None);
        assert_eq!(FailedTransaction::from_postgres_output("FATAL:  could not load library \"x\""), None);
    }
}
