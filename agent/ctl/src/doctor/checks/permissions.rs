//! Checks that other local users cannot read the backups.

use regent_core::view::MemberView;

use super::Verdicts;
use crate::doctor::facts::Facts;
use crate::doctor::report::warning;

const REMEDY_RESTRICT_ACCESS: &str = "Give this cluster's directory in `backup.store` to the server's user (`chown -R`), and run `chmod -R o-rwx` \
                     on it. If untrusted users can log in to that host, rotate the database passwords.";

/// Warns if every user on the member's host can read the backup directory. Ignores a member whose archiver sends no status,
/// because the checks in [`super::backups`] already report that.
pub(super) fn check_repository(facts: &Facts, member: &MemberView) -> Verdicts {
    let is_open = facts.get(member, |agent| &agent.backups).is_ok_and(|status| status.world_readable);
    Ok(is_open.then(|| warning("the backup directory is open to every local user", REMEDY_RESTRICT_ACCESS)).into_iter().collect())
}
