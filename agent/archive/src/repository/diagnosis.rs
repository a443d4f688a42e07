//! Translates repository errors into a cause and a remedy. No I/O.

use std::error::Error as StdError;
use std::io;

use regent_core::Reason;
use rustix::io::Errno;

use super::local_path;
use crate::error::Error;

/// "No space left on device".
const ENOSPC: i32 = 28;
/// Error codes that affect every request, not just one object.
const CLOCK_SKEW_CODES: [&str; 2] = ["RequestTimeTooSkewed", "RequestExpired"];
const BAD_CREDENTIAL_CODES: [&str; 6] =
    ["InvalidAccessKeyId", "SignatureDoesNotMatch", "InvalidToken", "ExpiredToken", "invalid_grant", "AuthenticationFailed"];

/// Whether the object store does not support create-if-absent.
pub(super) fn lacks_conditional_put(error: &object_store::Error) -> bool {
    let is_unsupported = matches!(error, object_store::Error::NotImplemented { .. } | object_store::Error::NotSupported { .. });
    // A file system without hard links returns `EPERM`, `ENOSYS` or `EOPNOTSUPP`.
    let link_failed = io_error(error).and_then(io::Error::raw_os_error).is_some_and(|number| matches!(number, 1 | 38 | 95));
    is_unsupported || link_failed || error_chain(error).contains("501 Not Implemented")
}

/// Whether a 409 means that another request is in progress, and not that the object exists. S3 asks to repeat the upload.
pub(super) fn is_passing_conflict(error: &object_store::Error) -> bool {
    let text = error_chain(error);
    ["ConditionalRequestConflict", "OperationAborted"].iter().any(|code| text.contains(code))
}

/// Whether the store refused an upload for lack of a checksum, as S3 does under Object Lock retention.
pub(super) fn needs_checksum(error: &object_store::Error) -> bool {
    let text = error_chain(error).to_ascii_lowercase();
    text.contains("400 bad request") && ["content-md5", "contentmd5", "x-amz-checksum"].iter().any(|word| text.contains(word))
}

pub(super) fn was_reset(error: &object_store::Error) -> bool {
    io_error(error).is_some_and(|error| matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset))
}

/// Like [`explain`], but a failure that concerns only this object is [`Error::Damaged`].
pub(super) fn explain_read(url: &str, object: &str, error: &object_store::Error) -> Error {
    let (text, errno) = (error_chain(error), io_error(error).and_then(Errno::from_io_error));
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let is_forbidden =
        matches!(error, object_store::Error::PermissionDenied { .. }) && !has(&BAD_CREDENTIAL_CODES) && !has(&CLOCK_SKEW_CODES);
    let reason = if has(&["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"]) {
        let named = text.split_once("<StorageClass>").and_then(|(_, rest)| rest.split('<').next());
        let class = named.unwrap_or_else(|| if has(&["InvalidObjectState"]) { "Glacier" } else { "Archive" });
        Reason::BackupOffline.tag(format!("it is in the offline storage class {class}"))
    } else if is_forbidden {
        Reason::RepositoryRefused.tag("the access key lacks permission to read it")
    } else if errno == Some(Errno::ACCESS) && local_path(url).is_some() {
        Reason::RepositoryRefused.tag("this user may not read it")
    } else if matches!(errno, Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG)) {
        "the file system reports an I/O error".to_owned()
    } else if has(&["416 Range Not Satisfiable", "only 0 bytes long"]) {
        "it is empty".to_owned()
    } else {
        return explain(url, object, error);
    };
    Error::damaged(object, reason)
}

/// Converts an object store error into an [`Error`] with the cause and, if known, the remedy. `subject` is the object name or the
/// attempted action.
pub(super) fn explain(url: &str, subject: &str, error: &object_store::Error) -> Error {
    let (store, text) = (url.to_owned(), error_chain(error));
    let refused = |why: &str| Error::Refused { store: store.clone(), why: why.to_owned() };
    let unreachable = |why: String| Error::Away { store: store.clone(), why };
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let local = io_error(error);
    if local.and_then(io::Error::raw_os_error) == Some(ENOSPC) || has(&["507 Insufficient", "QuotaExceeded", "XMinioStorageFull"])
    {
        return Error::Full { store: store.clone() };
    }
    if local.is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
        return refused("this user may not read or write there: change the owner or the mode of the directory");
    }
    if has(&CLOCK_SKEW_CODES) {
        return refused("the repository rejects the request signature because this host's clock is wrong: synchronize the clock");
    }
    if has(&BAD_CREDENTIAL_CODES) {
        return refused("the access key is unknown, or its secret is wrong: correct them in backup.options_file");
    }
    if has(&["NoSuchBucket", "ContainerNotFound", "The specified bucket does not exist"]) {
        return refused("there is no such bucket: create it, or correct backup.store");
    }
    if has(&["without LOCATION", "AuthorizationHeaderMalformed", "PermanentRedirect"]) {
        return refused("the bucket is in another region: set aws_region in backup.options_file");
    }
    match error {
        object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => refused(&format!(
            "the access key lacks permission ({subject}): allow it to list, read, write and delete below that path, or correct it \
             in backup.options_file"
        )),
        object_store::Error::NotFound { .. } => Error::Missing { store, name: subject.to_owned() },
        object_store::Error::InvalidPath { .. } | object_store::Error::UnknownConfigurationKey { .. } => refused(&text),
        _ => unreachable(format!("{subject}: {}", without_credentials(&text))),
    }
}

/// Strips URL queries and most of an XML reply, because they may hold signatures or request headers, and the backup status is
/// public.
fn without_credentials(text: &str) -> String {
    let (head, reply) = text.split_once('<').unwrap_or((text, ""));
    let element = |name| reply.split_once(name)?.1.split('<').next();
    let words = head.split_whitespace().filter_map(|word| word.split('?').next());
    words.chain(["<Code>", "<Message>"].into_iter().filter_map(element)).collect::<Vec<_>>().join(" ")
}

fn io_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a io::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<io::Error>().filter(|found| found.raw_os_error().is_some()) {
            return Some(found);
        }
        next = error.source();
    }
    None
}

/// Formats an error with its causes, without repetitions.
fn error_chain(error: &(dyn StdError + 'static)) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(error) = next {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        next = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain_reply(body: &str) -> Error {
        let source = io::Error::other(format!("Server returned non-2xx status code: {body}"));
        explain("s3://shop/backups", "log/1", &object_store::Error::Generic { store: "S3", source: Box::new(source) })
    }

    #[test]
    fn s3_configuration_error_names_the_repository_and_a_fix_and_is_not_transient() {
        for (body, remedy) in [
            ("403 Forbidden: <Code>RequestTimeTooSkewed</Code>", "synchronize the clock"),
            ("403 Forbidden: <Code>SignatureDoesNotMatch</Code>", "backup.options_file"),
            ("404 Not Found: <Code>NoSuchBucket</Code>", "create it"),
            ("400 Bad Request: AuthorizationHeaderMalformed", "aws_region"),
        ] {
            let error = explain_reply(body);
            assert!(error.to_string().contains(remedy) && error.to_string().starts_with("s3://shop/backups: "), "{error}");
            assert!(!error.is_transient());
        }
    }

    #[test]
    fn unknown_error_keeps_its_code_but_has_credentials_redacted() {
        let reply = "<Error><Code>Odd</Code><Message>Try later.</Message><Token-0>secret</Token-0></Error>";
        let error = explain_reply(&format!("GET https://store/a?sig=secret 400: {reply}")).to_string();
        assert!(error.ends_with("GET https://store/a 400: Odd Try later."), "{error}");
    }

    #[test]
    fn read_error_names_the_offline_storage_class_and_bad_credentials_do_not_count_as_damage() {
        let read = |body: &str| {
            let error = object_store::Error::PermissionDenied { path: String::new(), source: body.into() };
            crate::Damage::from_error(&explain_read("s3://shop", "log/1", &error)).map(|damage| damage.reason)
        };
        assert!(
            read("<Code>InvalidObjectState</Code><StorageClass>DEEP_ARCHIVE</StorageClass>").unwrap().contains("DEEP_ARCHIVE")
        );
        assert!(read("<Code>AccessDenied</Code>").unwrap().contains("permission"));
        assert_eq!(read("<Code>ExpiredToken</Code>"), None);
    }

    #[test]
    fn full_repository_is_a_transient_error() {
        let source = Box::new(io::Error::from_raw_os_error(ENOSPC));
        let error = explain("file:///nfs", "log/1", &object_store::Error::Generic { store: "file", source });
        assert!(error.is_transient() && error.to_string().contains("full"), "{error}");
        assert!(explain_reply("500 Internal Server Error").is_transient());
    }
}
