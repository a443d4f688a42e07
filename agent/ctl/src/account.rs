//! Changes the password of a user account. The password is saved to a file before it is sent to the primary.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use jiff::Timestamp;
use regent_client::Method;
use regent_core::replies::PasswordChanged;
use serde_json::{Value, json};

use crate::args::{AccountPassword, Output};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::passwords::fresh;

/// `regentctl passwords change`.
pub(crate) async fn change(client: &Client, wish: &AccountPassword, output: Output) -> Result<(), Failure> {
    client.refuse_of_database(&wish.account).await?;
    let view = client.cluster().await?;
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary);
    let primary = primary.ok_or_else(|| Failure::Refused(format!("no writable primary: {}", view.status)))?;
    let keep_s = wish.keep.filter(|_| !wish.now).map_or(0, |keep| keep.as_secs().max(1));
    let old = if keep_s > 0 { "The old one stays valid for a while." } else { "The old one expires now." };
    confirm(wish.yes, &format!("Change the password of {} in {}? {old}", wish.account, view.name))?;
    let password =
        written(&wish.file).map_err(|error| Failure::Usage(format!("cannot write {}: {error}", wish.file.display())))?;
    let body = json!({ "account": wish.account, "password": password, "keep_s": keep_s });
    let mut answer: Value = client.to(&[&primary.api_address]).change(Method::POST, "/passwords", &body).await?;
    let reply: PasswordChanged = serde_json::from_value(answer.clone()).unwrap_or_default();
    let until = reply.old_until.and_then(|until| Timestamp::from_second(until).ok());
    answer["old_until"] = json!(until);
    answer["file"] = json!(wish.file);
    crate::print(output, &answer, || {
        let user = reply.user.as_deref().unwrap_or(&wish.account);
        let old = match until {
            Some(until) => format!("The old one is valid until {until}."),
            None if reply.changed == Some(false) => {
                "Nothing was changed: the account already has this password. For a new one, pass a new --file.".to_owned()
            }
            None => "The old password is no longer valid.".to_owned(),
        };
        let settings = reply.settings_file.as_ref().map(|path| path.display()).map_or_else(String::new, |path| {
            format!(
                "\nAlso write it into {path} on every member: a restore to another cluster starts with the password in that \
                 file."
            )
        });
        format!("Log in as {user}, with the password in {}. {old}{settings}", wish.file.display())
    })
}

/// The password of the file; a new one if there is no such file yet. So a command that is repeated asks for the same.
fn written(file: &Path) -> std::io::Result<String> {
    match fs::read_to_string(file) {
        Ok(text) if !text.trim().is_empty() => return Ok(text.trim_end_matches(['\r', '\n']).to_owned()),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let password = fresh();
    let mut out = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    // The mode above is for a file that was not there.
    out.set_permissions(Permissions::from_mode(0o600))?;
    out.write_all(format!("{password}\n").as_bytes())?;
    out.sync_all()?;
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_written_down_once_and_taken_from_there_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("app");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        let first = written(&file).unwrap();
        assert_eq!((first.len(), written(&file).unwrap()), (32, first));
        fs::write(&file, "my-own-one\r\n").unwrap();
        assert_eq!(written(&file).unwrap(), "my-own-one");
        let mode = fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
