//! Starts a password rotation for Regent's own accounts by updating the files. The members complete it and report their progress.

use std::fs::{self};
use std::io::Write as _;
use std::path::Path;

use rand::Rng as _;
use rand::distr::Alphanumeric;
use regent_core::Reason;
use serde_json::json;

use crate::args::{NewPasswords, Output};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::secret::Secret;
use crate::terminal;

/// MySQL's replicas take no longer ones.
const LENGTH: usize = 32;
/// The usual policies want a letter of each case, a digit and a sign.
const END: &str = "-aA1";
/// A former password is kept for members that were away.
const KEPT: usize = 4;

/// Puts a new password before those that are there.
pub(crate) async fn rotate(client: &Client, wish: &NewPasswords, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let waits =
        view.members.iter().flat_map(|member| &member.warnings).find(|words| Reason::PasswordRotationPending.is_in(words));
    if let Some(waits) = waits {
        return Err(Failure::Refused(format!("the last rotation has not finished: {waits}")));
    }
    if wish.dry_run {
        let words = "would add new passwords before the current ones, which stay valid until all members use the new ones";
        return crate::print(output, &json!({ "dry_run": true, "message": words }), || words.to_owned());
    }
    confirm(wish.yes, &format!("Rotate the passwords of Regent's own accounts in {}? This causes no downtime.", view.name))?;
    if wish.secret {
        let mut secret = Secret::read()?;
        for name in ["admin", "replication"] {
            let text = renewed(&secret.get(name)?);
            secret.set(name, &text);
        }
        terminal::note(
            "regentctl: the kubelets deliver the new passwords to the members within two minutes; 'regentctl list' shows the \
             progress",
        );
        return secret.write();
    }
    for file in &wish.file {
        let failed = |error| Failure::Usage(format!("cannot renew {}: {error}", file.display()));
        let text = fs::read_to_string(file).map_err(failed)?;
        replace(file, &renewed(&text)).map_err(failed)?;
    }
    let words = "copy the files to all members, in any order: the passwords change once all have them; 'regentctl list' shows the \
         progress";
    crate::print(output, &json!({ "step": "begun", "message": words }), || words.to_owned())
}

/// A new password.
pub(crate) fn fresh() -> String {
    rand::rng().sample_iter(Alphanumeric).take(LENGTH - END.len()).map(char::from).chain(END.chars()).collect()
}

fn renewed(text: &str) -> String {
    let new = fresh();
    let former = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).take(KEPT - 1);
    std::iter::once(new.as_str()).chain(former).map(|line| format!("{line}\n")).collect()
}

/// Keeps the owner and the mode: an agent may read the file at any time.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, fchown};
    let before = fs::metadata(path)?;
    regent_sys::file::replace(path, regent_sys::file::PRIVATE, |file| {
        // Only root may give a file away. Any other user owns it already.
        let _own = fchown(&*file, Some(before.uid()), Some(before.gid()));
        file.set_permissions(before.permissions())?;
        file.write_all(text.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_password_stands_before_the_former_ones_and_fits_mysql() {
        let first = renewed("old");
        let lines: Vec<&str> = first.lines().collect();
        assert_eq!((lines.len(), lines[0].chars().count(), lines[1]), (2, 32, "old"));
        let fifth = (0..4).fold(first.clone(), |text, _| renewed(&text));
        assert!(fifth.lines().count() == KEPT && !fifth.contains("old"), "{fifth}");
    }
}
