//! Tablespaces outside the data directory. They have the same path on each machine, because the WAL names it. A clone's
//! tablespaces are staged next to the old ones, and swapped in together with the data directory
//! ([`regent_supervisor::external_dirs`]).

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_supervisor::external_dirs;
use regent_supervisor::protocol::{Job, Rpc, RpcReply};

use super::directory::call_supervisor;
use super::session::{Call, SessionGuard, Target};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::temporary::COPIED_TABLESPACES;

const LOCATIONS: &str =
    "SELECT pg_tablespace_location(oid) AS place FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";

/// The donor's tablespaces that contain a clone's staging directory, with its change time.
const STAGING_DIRS: &str = "\
    SELECT place, since FROM (SELECT pg_tablespace_location(oid) AS place, \
    (pg_stat_file(format('pg_tblspc/%s/.regent-new', oid), true)).change::text AS since FROM pg_tablespace) AS spaces \
    WHERE since IS NOT NULL";

const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a query on the donor, including opening a new connection.
const DONOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for creating or removing the staging directories, including removing the remains of an interrupted copy.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(600);

/// The donor's tablespace locations, except those inside the data directory, which are copied with it.
pub(super) async fn locations(donor: &mut SessionGuard<'_>, data_dir: &Path) -> Result<Vec<PathBuf>, EngineError> {
    let rows = donor.rows(LOCATIONS).await?;
    Ok(rows.iter().map(|row| PathBuf::from(row.text("place"))).filter(|location| !location.starts_with(data_dir)).collect())
}

/// Has the supervisor create the staging directories. Returns the mapping arguments for `pg_basebackup`.
///
/// # Errors
/// [`Fault::Refused`]: the donor is on the same machine and uses one of these directories, which the copy would replace.
pub(super) async fn stage(host: &dyn Host, donor: &Target, dirs: Vec<PathBuf>) -> Result<Vec<String>, EngineError> {
    // An older supervisor cannot create staging directories. `pg_basebackup` then writes directly to the tablespace directories,
    // which succeeds if they are empty.
    if dirs.is_empty() || !supports_staging(host).await? {
        return Ok(Vec::new());
    }
    let mappings = dirs.iter().map(|dir| staging_mapping(dir)).collect();
    // If a staging directory created here also appears on the donor, both members use the same directory. Ignore those that the
    // donor already has, which are left from when it was cloned itself.
    let before = staging_dirs(donor).await?;
    call_supervisor(host, Rpc::Run(Job::ExpectSpaces { dirs }), PREPARE_TIMEOUT).await?;
    let Some((location, _)) = staging_dirs(donor).await?.into_iter().find(|entry| !before.contains(entry)) else {
        return Ok(mappings);
    };
    call_supervisor(host, Rpc::Run(Job::RemoveNew), PREPARE_TIMEOUT).await?;
    let detail = format!(
        "{location} is also the donor's tablespace: two members on one machine cannot share one. Nothing was changed; move \
         its contents (ALTER TABLE … SET TABLESPACE pg_default) and drop it, or give this member a machine of its own"
    );
    Err(EngineError::new("reclone", Fault::Refused, detail))
}

async fn staging_dirs(donor: &Target) -> Result<Vec<(String, String)>, EngineError> {
    let mut session = donor.connect(Call::new("reclone", DONOR_TIMEOUT)).await?;
    let rows = session.rows(STAGING_DIRS).await?;
    Ok(rows.iter().map(|row| (row.text("place").to_owned(), row.text("since").to_owned())).collect())
}

async fn supports_staging(host: &dyn Host) -> Result<bool, EngineError> {
    let hello = call_supervisor(host, Rpc::hello(), SUPERVISOR_TIMEOUT).await?;
    Ok(matches!(hello, RpcReply::Hello(hello) if hello.expects_spaces))
}

/// The `pg_basebackup` arguments that place the tablespaces inside `copy`, each below its original path.
pub(super) fn nested_mappings(dirs: &[PathBuf], copy: &Path) -> Vec<String> {
    dirs.iter()
        .map(|dir| mapping_argument(dir, &copy.join(COPIED_TABLESPACES).join(dir.strip_prefix("/").unwrap_or(dir))))
        .collect()
}

fn staging_mapping(dir: &Path) -> String {
    mapping_argument(dir, &dir.join(external_dirs::NEW))
}

fn mapping_argument(dir: &Path, to: &Path) -> String {
    // An unescaped equals sign would end the first path.
    let escape = |path: &Path| path.display().to_string().replace('=', "\\=");
    format!("--tablespace-mapping={}={}", escape(dir), escape(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equals_sign_in_a_path_is_escaped() {
        assert_eq!(staging_mapping(Path::new("/a=b")), "--tablespace-mapping=/a\\=b=/a\\=b/.regent-new");
    }
}
