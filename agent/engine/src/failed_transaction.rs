//! The transaction at which a replay has stopped.

use crate::error_text::without_values;

/// MySQL and MariaDB errors whose cause is this server or this moment, and not the transaction: a full or failing disk, lack of
/// memory, locks, a shutdown or a killed thread, a read-only server, a damaged relay log, an errant GTID, and the failure of
/// another worker.
const LOCAL_ERRORS: &[u64] =
    &[3, 1021, 1026, 1030, 1114, 1037, 1038, 1041, 1205, 1213, 1053, 1317, 1927, 1290, 1594, 1595, 13121, 1950, 1756, 1964, 3030];
/// The same for PostgreSQL, whose log has no error codes.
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

impl FailedTransaction {
    /// Whether an applier error with this number can be the transaction's fault.
    pub(crate) fn can_cause(number: u64) -> bool {
        number != 0 && !LOCAL_ERRORS.contains(&number)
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
