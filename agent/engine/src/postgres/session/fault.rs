//! Classifies server errors.

use super::Call;
use crate::error::{EngineError, Fault};

pub(super) fn from_sqlx(call: &Call, error: &sqlx::Error) -> EngineError {
    match error {
        sqlx::Error::Database(database) => {
            let code = database.code().unwrap_or_default();
            call.error(classify(&code, database.message()), format!("{} ({code})", database.message()))
        }
        sqlx::Error::Io(io) => call.error(Fault::Unreachable, io.to_string()),
        other => call.error(Fault::Server, other.to_string()),
    }
}

fn classify(code: &str, message: &str) -> Fault {
    match code {
        "53300" => Fault::TooManyConnections,
        "28P01" | "28000" | "42501" => Fault::Denied,
        "53100" => Fault::DiskFull,
        "58030" => Fault::DiskFailed,
        "25006" => Fault::ReadOnly,
        "55000" if message.contains("recovery is in progress") => Fault::ReadOnly,
        // The server is starting or stopping, or has terminated the session.
        "57P01" | "57P02" | "57P03" | "57P05" | "08006" | "08003" | "08001" => Fault::Unreachable,
        "57014" => Fault::Timeout,
        "55P03" => Fault::Refused,
        "54000" if message.contains("wraparound") => Fault::Wraparound,
        _ if message.contains("No space left on device") => Fault::DiskFull,
        _ if message.contains("Input/output error") || message.contains("Read-only file system") => Fault::DiskFailed,
        _ => Fault::Server,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_classified_by_sqlstate() {
        assert_eq!(classify("53300", "sorry, too many clients already"), Fault::TooManyConnections);
        assert_eq!(classify("28P01", "password authentication failed"), Fault::Denied);
        assert_eq!(classify("53100", "could not extend file"), Fault::DiskFull);
        assert_eq!(classify("25006", "cannot execute UPDATE in a read-only transaction"), Fault::ReadOnly);
        assert_eq!(classify("55000", "recovery is in progress"), Fault::ReadOnly);
        assert_eq!(classify("57P03", "the database system is starting up"), Fault::Unreachable);
        assert_eq!(classify("57P05", "terminating connection due to idle-session timeout"), Fault::Unreachable);
        assert_eq!(classify("XX000", "could not fsync file: Input/output error"), Fault::DiskFailed);
        assert_eq!(classify("42601", "syntax error"), Fault::Server);
        let wraparound = "database is not accepting commands that assign new transaction IDs to avoid wraparound data loss";
        assert_eq!(classify("54000", wraparound), Fault::Wraparound);
    }
}
