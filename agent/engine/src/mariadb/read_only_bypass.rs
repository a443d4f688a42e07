//! Accounts that `read_only` does not keep from writing.

use super::external::IS_UNLOCKED;
use crate::error::EngineError;
use crate::examine::short_list;
use crate::mysql_family::session::{Call, Row, Session, literal};

/// The bits of SUPER and READ_ONLY ADMIN in the grant table. Which of them bypasses `read_only` depends on the version.
const BYPASS_BITS: u64 = (1 << 15) | (1 << 33);

/// The remedy includes `sql_log_bin = 0`, or the account lock would replicate to the members and stay there.
const REMEDY: &str =
    "for each, on that server: SET SESSION sql_log_bin = 0; ALTER USER … ACCOUNT LOCK; or revoke READ_ONLY ADMIN";

/// Describes the unlocked remote accounts that can bypass `read_only`, directly or through a role, whether connected or not.
/// `None` if there are none. `status` is the source's status row.
pub(super) async fn describe_accounts(
    session: &mut Session,
    call: &Call,
    login: &str,
    status: &Row,
) -> Result<Option<String>, EngineError> {
    // No account can bypass `read_only = NO_LOCK_NO_ADMIN` (MariaDB 12 and newer).
    if status.text("shut").eq_ignore_ascii_case("NO_LOCK_NO_ADMIN") {
        return Ok(None);
    }
    let accounts = session.rows(call, &sql(login)).await?;
    let accounts: Vec<String> = accounts.iter().map(|row| row.text("who").to_owned()).collect();
    let message = || format!("read_only does not keep these accounts from writing: {}; {REMEDY}", short_list(&accounts));
    Ok((!accounts.is_empty()).then(message))
}

fn sql(login: &str) -> String {
    format!(
        "WITH RECURSIVE may (User, Host) AS (SELECT User, Host FROM mysql.global_priv \
         WHERE CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) & {BYPASS_BITS} \
         UNION SELECT m.User, m.Host FROM mysql.roles_mapping m JOIN may ON may.User = m.Role AND may.Host = '') \
         SELECT CONCAT(p.User, '@', p.Host) AS who FROM mysql.global_priv p JOIN may ON may.User = p.User AND may.Host = p.Host \
         WHERE {IS_UNLOCKED} AND p.Host NOT IN ('localhost', '127.0.0.1', '::1', @@hostname) AND p.User <> {}",
        literal(login)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_covers_super_and_read_only_admin_and_skips_the_migration_login() {
        let sql = sql("it's me");
        assert!(sql.contains("& 8589967360 ") && sql.contains("p.User <> 'it''s me'"), "{sql}");
    }
}
