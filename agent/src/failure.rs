//! Gives a reason code to every error that a command exits with.

use std::error::Error;
use std::io;

use regent_archive::Error as ArchiveError;
use regent_core::Reason;
use regent_node::config::ConfigError;

/// The message with its code: the one it already carries, else that of a typed cause, else `fallback`.
pub(crate) fn message_with_reason(error: &anyhow::Error, fallback: Reason) -> String {
    let message = format!("{error:#}");
    if Reason::of(&message).is_some() {
        return message;
    }
    // The agent and the controller report only the last line, so the code must not get a line of its own.
    error.chain().find_map(reason_of).unwrap_or(fallback).tag(message.trim_end())
}

fn reason_of(cause: &(dyn Error + 'static)) -> Option<Reason> {
    if cause.is::<ConfigError>() {
        return Some(Reason::ConfigInvalid);
    }
    if let Some(error) = cause.downcast_ref::<io::Error>() {
        return match error.kind() {
            io::ErrorKind::StorageFull => Some(Reason::NotEnoughSpace),
            io::ErrorKind::AddrInUse => Some(Reason::AddressInUse),
            _ => None,
        };
    }
    match cause.downcast_ref::<ArchiveError>()? {
        ArchiveError::Away { .. } => Some(Reason::RepositoryUnreachable),
        ArchiveError::Refused { .. } | ArchiveError::Taken { .. } => Some(Reason::RepositoryRefused),
        ArchiveError::Full { .. } => Some(Reason::RepositoryFull),
        ArchiveError::Missing { .. } | ArchiveError::Damaged { .. } => Some(Reason::BackupDamaged),
        ArchiveError::Forked(_) => Some(Reason::BackupForked),
        ArchiveError::Invalid(_) | ArchiveError::Local { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_cause_determines_the_reason_code_despite_added_context() {
        let cause = ArchiveError::Away { store: "s3://shop".to_owned(), why: "timeout\n".to_owned() };
        let error = anyhow::Error::from(cause).context("cannot list");
        assert_eq!(message_with_reason(&error, Reason::RestoreFailed), "cannot list: s3://shop: timeout [RepositoryUnreachable]");
    }
}
