//! Starts rotating the passwords of Regent's own accounts by editing the password files. The agents change the accounts once all
//! members have the new passwords.

use std::io::Write as _;
use std::path::Path;

use rand::Rng as _;
use rand::distr::Alphanumeric;
use regent_core::Reason;
use regent_sys::fs;
use serde_json::json;

use crate::args::{Output, RotatePasswords};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::secret::Secret;
use crate::terminal;

/// The longest password that MySQL replication accepts.
const PASSWORD_LENGTH: usize = 32;
/// Ends each generated password, because common password policies require both letter cases, a digit and a symbol.
const POLICY_SUFFIX: &str = "-aA1";
/// Passwords per file. Former ones are kept for members that were offline during a rotation.
const PASSWORDS_MAX: usize = 4;

/// Inserts a new password above the existing ones.
pub(crate) async fn rotate(client: &Client, args: &RotatePasswords, output: Output) -> Result<(), Failure> {
    let view = client.cluster_after_election().await?;
    let pending = view.members.iter().find_map(|member| member.warning_of(&[Reason::PasswordRotationPending]));
    if let Some(pending) = pending {
        return Err(Failure::Refused(format!("the last rotation has not finished: {pending}")));
    }
    if args.dry_run {
        let message = "would add new passwords before the current ones, which stay valid until all members use the new ones";
        return crate::print(output, &json!({ "dry_run": true, "message": message }), || message.to_owned());
    }
    confirm(args.yes, &format!("Rotate the passwords of Regent's own accounts in {}? This causes no downtime.", view.name))?;
    if args.secret {
        let mut secret = Secret::from_stdin()?;
        for name in ["admin", "replication"] {
            let text = prepend_password(&secret.get(name)?);
            secret.set(name, &text);
        }
        terminal::note(
            "regentctl: the kubelets deliver the new passwords to the members within two minutes; 'regentctl list' shows the \
             progress",
        );
        return secret.write();
    }
    for file in &args.file {
        let file_error = |error| Failure::Usage(format!("cannot renew {}: {error}", file.display()));
        let text = fs::read_to_string(file).map_err(file_error)?;
        replace(file, &prepend_password(&text)).map_err(file_error)?;
    }
    let message = "copy the files to all members, in any order: the passwords change once all have them; 'regentctl list' shows the \
         progress";
    crate::print(output, &json!({ "step": "begun", "message": message }), || message.to_owned())
}

pub(crate) fn generate_password() -> String {
    rand::rng()
        .sample_iter(Alphanumeric)
        .take(PASSWORD_LENGTH - POLICY_SUFFIX.len())
        .map(char::from)
        .chain(POLICY_SUFFIX.chars())
        .collect()
}

fn prepend_password(text: &str) -> String {
    let new = generate_password();
    let former = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).take(PASSWORDS_MAX - 1);
    std::iter::once(new.as_str()).chain(former).map(|line| format!("{line}\n")).collect()
}

/// Replaces the file atomically and keeps its owner and mode, because an agent may read it at any time.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, fchown};
    let before = fs::metadata(path)?;
    regent_sys::file::replace(path, regent_sys::file::PRIVATE, |file| {
        // Ignore a failure: only root may change the owner, and any other caller already owns the file.
        let _best_effort = fchown(&*file, Some(before.uid()), Some(before.gid()));
        file.set_permissions(before.permissions())?;
        file.write_all(text.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_password_is_prepended_and_fits_mysql_length_limit() {
        let first = prepend_password("old");
        let lines: Vec<&str> = first.lines().collect();
        assert_eq!((lines.len(), lines[0].chars().count(), lines[1]), (2, 32, "old"));
        let fifth = (0..4).fold(first.clone(), |text, _| prepend_password(&text));
        assert!(fifth.lines().count() == PASSWORDS_MAX && !fifth.contains("old"), "{fifth}");
    }
}
