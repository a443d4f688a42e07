//! Classifies server errors.

use std::fmt;

use sqlx::mysql::MySqlDatabaseError;

use super::Call;
use crate::error::{EngineError, Fault};

/// A failed statement. `number` is the server's error number, or 0 if there is none.
#[derive(Clone, Debug)]
pub(crate) struct SqlError {
    pub(crate) number: u16,
    pub(crate) error: EngineError,
}

impl SqlError {
    pub(super) fn from_sqlx(call: &Call, error: &sqlx::Error) -> Self {
        match error {
            sqlx::Error::Database(database) => {
                let number = database.try_downcast_ref::<MySqlDatabaseError>().map_or(0, MySqlDatabaseError::number);
                let detail = format!("{} ({number})", database.message());
                Self { number, error: call.error(classify(number, database.message()), detail) }
            }
            sqlx::Error::Io(io) => Self { number: 0, error: call.error(Fault::Unreachable, io.to_string()) },
            sqlx::Error::Tls(tls) => Self { number: 0, error: call.error(Fault::Unreachable, tls.to_string()) },
            other => Self { number: 0, error: call.error(Fault::Server, other.to_string()) },
        }
    }

    pub(crate) fn fault(&self) -> Fault {
        self.error.fault
    }
}

impl From<SqlError> for EngineError {
    fn from(failed: SqlError) -> Self {
        failed.error
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

/// MySQL and MariaDB share these error numbers.
fn classify(number: u16, message: &str) -> Fault {
    match number {
        1040 | 1203 | 1226 => Fault::TooManyConnections,
        1044 | 1045 | 1142 | 1227 | 1698 | 1820 | 1862 | 3118 | 3955 | 4150 | 4151 => Fault::Denied,
        // Error 1290 covers many server options, so check that the message names read-only.
        1290 if message.contains("read-only") || message.contains("read_only") => Fault::ReadOnly,
        1792 | 1836 => Fault::ReadOnly,
        1021 | 1114 => Fault::DiskFull,
        _ if ["No space left", "errno: 28", "error 28", "Disk quota"].iter().any(|text| message.contains(text)) => {
            Fault::DiskFull
        }
        _ if ["errno: 5 ", "errno: 30 ", "Input/output error", "Read-only file system"]
            .iter()
            .any(|text| message.contains(text)) =>
        {
            Fault::DiskFailed
        }
        // The server is shutting down, or has ended this session.
        1053 | 1077 | 1079 | 1317 | 1927 | 2006 | 2013 | 3169 | 4031 => Fault::Unreachable,
        1205 | 1290 | 3032 => Fault::Refused,
        1969 | 3024 => Fault::Timeout,
        _ => Fault::Server,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_classified_by_number_and_message() {
        assert_eq!(classify(1040, "Too many connections"), Fault::TooManyConnections);
        assert_eq!(classify(1045, "Access denied"), Fault::Denied);
        assert_eq!(classify(1290, "running with the --super-read-only option"), Fault::ReadOnly);
        assert_eq!(classify(1290, "running with the --secure-file-priv option"), Fault::Refused);
        assert_eq!(classify(3, "Error writing file 'x' (OS errno 28 - No space left on device)"), Fault::DiskFull);
        assert_eq!(classify(1026, "Error writing file (errno: 5 - Input/output error)"), Fault::DiskFailed);
        assert_eq!(classify(1205, "Lock wait timeout exceeded"), Fault::Refused);
        assert_eq!(classify(1064, "syntax"), Fault::Server);
    }
}
