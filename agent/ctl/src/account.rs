//! Changes the password of a user account. The password is saved to a file before it is sent to the primary.

use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use jiff::Timestamp;
use regent_client::Method;
use regent_core::replies::PasswordChanged;
use regent_sys::fs::{self, OpenOptions, Permissions};
use serde_json::{Value, json};

use crate::args::{Output, PasswordArgs};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::passwords::generate_password;

/// `regentctl passwords change`.
pub(crate) async fn change_password(client: &Client, args: &PasswordArgs, output: Output) -> Result<(), Failure> {
    client.refuse_managed_account(&args.account).await?;
    let view = client.cluster().await?;
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary);
    let primary = primary.ok_or_else(|| Failure::Refused(format!("no writable primary: {}", view.status)))?;
    let keep_s = args.keep.filter(|_| !args.now).map_or(0, |keep| keep.as_secs().max(1));
    let expiry = if keep_s > 0 { "The old one stays valid for a while." } else { "The old one expires now." };
    confirm(args.yes, &format!("Change the password of {} in {}? {expiry}", args.account, view.name))?;
    let password =
        read_or_generate(&args.file).map_err(|error| Failure::Usage(format!("cannot write {}: {error}", args.file.display())))?;
    let body = json!({ "account": args.account, "password": password, "keep_s": keep_s });
    let mut result: Value = client.for_members(&[&primary.api_address]).send_change(Method::POST, "/passwords", &body).await?;
    let reply: PasswordChanged = serde_json::from_value(result.clone()).unwrap_or_default();
    let until = reply.old_until.and_then(|until| Timestamp::from_second(until).ok());
    result["old_until"] = json!(until);
    result["file"] = json!(args.file);
    crate::print(output, &result, || {
        let user = reply.user.as_deref().unwrap_or(&args.account);
        let expiry = match until {
            Some(until) => format!("The old one is valid until {until}."),
            None if reply.changed == Some(false) => {
                "Nothing was changed: the account already has this password. For a new one, pass a new --file.".to_owned()
            }
            None => "The old password is no longer valid.".to_owned(),
        };
        let hint = reply.settings_file.as_ref().map(|path| path.display()).map_or_else(String::new, |path| {
            format!(
                "\nAlso write it into {path} on every member: a restore to another cluster starts with the password in that \
                 file."
            )
        });
        format!("Log in as {user}, with the password in {}. {expiry}{hint}", args.file.display())
    })
}

/// Reads the password from `file`, or generates and saves one. A repeated command therefore sets the same password.
fn read_or_generate(file: &Path) -> std::io::Result<String> {
    match fs::read_to_string(file) {
        Ok(text) if !text.trim().is_empty() => return Ok(text.trim_end_matches(['\r', '\n']).to_owned()),
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let password = generate_password();
    let mut out = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    // Set the permissions explicitly, because `mode` applies only to a newly created file.
    out.set_permissions(Permissions::from_mode(0o600))?;
    out.write_all(format!("{password}\n").as_bytes())?;
    out.sync_all()?;
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_generated_once_and_then_read_from_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("app");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        let first = read_or_generate(&file).unwrap();
        assert_eq!((first.len(), read_or_generate(&file).unwrap()), (32, first));
        fs::write(&file, "my-own-one\r\n").unwrap();
        assert_eq!(read_or_generate(&file).unwrap(), "my-own-one");
        let mode = fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
