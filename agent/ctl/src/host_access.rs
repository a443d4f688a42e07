//! Credentials from this host's files, for requests that an API token alone must not allow.

use std::path::{Path, PathBuf};

use regent_access::{CHALLENGE, CHALLENGE_PATH, HOST_PROOF, host_proof};
use serde_json::Value;

use crate::client::Client;
use crate::failure::Failure;

const MEMBER_CONFIG: &str = "/etc/regent/regent.yaml";
/// In the agent's container.
const POD_ADMIN_PASSWORD: &str = "/etc/regent/secret/admin";

#[derive(Debug, Default, clap::Args)]
pub(crate) struct HostAccess {
    /// Prove access to the hosts with this copy of the agents' `admin_password_file`. Root on a member needs no flag.
    #[arg(long, value_name = "FILE", env = "REGENTCTL_ADMIN_PASSWORD_FILE")]
    admin_password_file: Option<PathBuf>,
}

/// Reads the password in `given`, or else in the file that `key` of the local member's `database` section names.
pub(crate) fn password(given: Option<&Path>, key: &str) -> Result<Option<String>, Failure> {
    let local = || {
        let config: Value = serde_saphyr::from_str(&regent_sys::fs::read_to_string(MEMBER_CONFIG).ok()?).ok()?;
        regent_sys::fs::read_to_string(config["database"][key].as_str()?).ok()
    };
    let read = |path: &Path| {
        regent_sys::fs::read_to_string(path).map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))
    };
    Ok(given.map(read).transpose()?.or_else(local).and_then(|text| text.lines().next().map(str::to_owned)))
}

impl HostAccess {
    /// The agents' password, if this user can read it.
    pub(crate) fn admin_password(&self) -> Result<Option<String>, Failure> {
        let in_pod = Some(Path::new(POD_ADMIN_PASSWORD)).filter(|file| regent_sys::fs::open(file).is_ok());
        password(self.admin_password_file.as_deref().or(in_pod), "admin_password_file")
    }
}

/// Adds the proof to `body`, for one request to `member`.
pub(crate) async fn sign(member: &Client, mut body: Value, admin_password: Option<&str>) -> Result<Value, Failure> {
    let Some(password) = admin_password else { return Ok(body) };
    match member.authenticated().get::<Value>(CHALLENGE_PATH).await {
        Ok(reply) => body[CHALLENGE] = reply[CHALLENGE].clone(),
        // An older agent would refuse the field.
        Err(Failure::Refused(message)) if message.contains(regent_core::compat::NO_SUCH_PATH) => {}
        Err(failure) => return Err(failure),
    }
    body.sort_all_objects();
    body[HOST_PROOF] = host_proof(password.trim_end(), &body.to_string()).into();
    Ok(body)
}
