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
    let open = facts.get(member, |agent| &agent.backups).into_iter().filter(|status| status.world_readable);
    let messages = open.map(|status| format!("the backup directory in {} is open to every local user", status.store));
    Ok(messages.map(|message| warning(message, REMEDY_RESTRICT_ACCESS)).collect())
}
