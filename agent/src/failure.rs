//! Gives a reason code to every error that a command exits with.

use std::error::Error;
use std::io;

use regent_archive::Error as ArchiveError;
use regent_core::Reason;
use regent_node::config::ConfigError;

/// Formats `error` with a reason code. A code that is already in the message is kept. Otherwise the code comes from the first
/// recognized error in the chain of causes, or is `fallback` if there is none.
pub(crate) fn message_with_reason(error: &anyhow::Error, fallback: Reason) -> String {
    // Many errors quote their cause, because they are also shown alone.
    let append =
        |text: String, cause: String| if text.contains(&format!(": {cause}")) { text } else { format!("{text}: {cause}") };
    let message = error.chain().map(ToString::to_string).reduce(append).unwrap_or_default();
    if Reason::of(&message).is_some() {
        return message;
    }
    // Trim a trailing newline, so that the code stays on the message's last line. The agent and the controller report only the
    // last line of a failed command's output.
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

    #[test]
    fn cause_is_named_once() {
        let error = regent_node::config::Config::load(std::path::Path::new("/missing.yaml")).unwrap_err();
        let message = message_with_reason(&error.into(), Reason::RestoreFailed);
        assert_eq!(message, "cannot read /missing.yaml: No such file or directory (os error 2) [ConfigInvalid]");
    }
}
