//! Tablespaces outside the data directory. They have the same path on each machine, because the WAL names it. A clone's are
//! staged next to the old ones, and swapped in together with the data directory ([`regent_supervisor::homes`]).

use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_supervisor::homes;
use regent_supervisor::protocol::{Ask, Done, Job};

use super::directory::ask;
use super::session::{Call, Lease, Target};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::temporary::COPIED_TABLESPACES;

const PLACES: &str = "SELECT pg_tablespace_location(oid) AS place FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";

/// Where in its tablespaces the donor sees something that a copy brings, and since when.
const COMING: &str = "\
    SELECT place, since FROM (SELECT pg_tablespace_location(oid) AS place, \
    (pg_stat_file(format('pg_tblspc/%s/.regent-new', oid), true)).change::text AS since FROM pg_tablespace) AS spaces \
    WHERE since IS NOT NULL";

const ANSWER: Duration = Duration::from_secs(3);
/// The donor's, on a new connection.
const LOOK: Duration = Duration::from_secs(10);
/// What an interrupted copy left is removed first.
const PREPARE: Duration = Duration::from_secs(600);

/// Where the donor's lie. Those within its data directory come with it.
pub(super) async fn places(donor: &mut Lease<'_>, data_dir: &Path) -> Result<Vec<PathBuf>, EngineError> {
    let rows = donor.rows(PLACES).await?;
    Ok(rows.iter().map(|row| PathBuf::from(row.text("place"))).filter(|place| !place.starts_with(data_dir)).collect())
}

/// Has the supervisor expect them; what `pg_basebackup` is told then.
///
/// # Errors
/// [`Fault::Refused`]: one of them is the donor's own, on the same machine. The copy would take its place.
pub(super) async fn expect(host: &dyn Host, donor: &Target, dirs: Vec<PathBuf>) -> Result<Vec<String>, EngineError> {
    // With an older one a copy succeeds where these directories are empty.
    if dirs.is_empty() || !is_known(host).await? {
        return Ok(Vec::new());
    }
    let mappings = dirs.iter().map(|dir| mapping(dir)).collect();
    // It may have something left from a copy of its own.
    let before = coming(donor).await?;
    ask(host, Ask::Run(Job::ExpectSpaces { dirs }), PREPARE).await?;
    let Some((place, _)) = coming(donor).await?.into_iter().find(|seen| !before.contains(seen)) else { return Ok(mappings) };
    ask(host, Ask::Run(Job::RemoveNew), PREPARE).await?;
    let detail = format!(
        "{place} is also the donor's tablespace: two members on one machine cannot share one. Nothing was changed; move \
         its contents (ALTER TABLE … SET TABLESPACE pg_default) and drop it, or give this member a machine of its own"
    );
    Err(EngineError::new("reclone", Fault::Refused, detail))
}

async fn coming(donor: &Target) -> Result<Vec<(String, String)>, EngineError> {
    let mut session = donor.connect(Call::new("reclone", LOOK)).await?;
    let rows = session.rows(COMING).await?;
    Ok(rows.iter().map(|row| (row.text("place").to_owned(), row.text("since").to_owned())).collect())
}

async fn is_known(host: &dyn Host) -> Result<bool, EngineError> {
    let hello = ask(host, Ask::hello(), ANSWER).await?;
    Ok(matches!(hello, Done::Hello(hello) if hello.expects_spaces))
}

/// What `pg_basebackup` is told so that the tablespaces land inside `copy`, each below its original path.
pub(super) fn into_copy(dirs: &[PathBuf], copy: &Path) -> Vec<String> {
    dirs.iter().map(|dir| map(dir, &copy.join(COPIED_TABLESPACES).join(dir.strip_prefix("/").unwrap_or(dir)))).collect()
}

fn mapping(dir: &Path) -> String {
    map(dir, &dir.join(homes::NEW))
}

fn map(dir: &Path, to: &Path) -> String {
    // An equals sign ends the first name.
    let written = |path: &Path| path.display().to_string().replace('=', "\\=");
    format!("--tablespace-mapping={}={}", written(dir), written(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_an_equals_sign_is_one_name() {
        assert_eq!(mapping(Path::new("/a=b")), "--tablespace-mapping=/a\\=b=/a\\=b/.regent-new");
    }
}
