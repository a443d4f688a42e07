//! Accounts that `read_only` does not keep from writing.

use super::external::OPEN;
use crate::error::EngineError;
use crate::examine::some;
use crate::mysql_family::session::{Call, Row, Session, literal};

/// SUPER and READ_ONLY ADMIN, as the server's own table has them. Which of them passes `read_only` differs between versions.
const PASSES: u64 = (1 << 15) | (1 << 33);

/// Members would get the lock, too, and keep it for good.
const REMEDY: &str =
    "for each, on that server: SET SESSION sql_log_bin = 0; ALTER USER … ACCOUNT LOCK; or revoke READ_ONLY ADMIN";

/// Those that nobody has locked and that come from other machines, though none of them may be there at the moment; `now` is a look. The
/// right may be a role's. `None` where there are none.
pub(super) async fn told(session: &mut Session, call: &Call, login: &str, now: &Row) -> Result<Option<String>, EngineError> {
    // The level that binds everybody (from 12 on).
    if now.text("shut").eq_ignore_ascii_case("NO_LOCK_NO_ADMIN") {
        return Ok(None);
    }
    let who = session.rows(call, &sql(login)).await?;
    let who: Vec<String> = who.iter().map(|row| row.text("who").to_owned()).collect();
    let words = || format!("read_only does not keep these accounts from writing: {}; {REMEDY}", some(&who));
    Ok((!who.is_empty()).then(words))
}

fn sql(login: &str) -> String {
    format!(
        "WITH RECURSIVE may (User, Host) AS (SELECT User, Host FROM mysql.global_priv \
         WHERE CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) & {PASSES} \
         UNION SELECT m.User, m.Host FROM mysql.roles_mapping m JOIN may ON may.User = m.Role AND may.Host = '') \
         SELECT CONCAT(p.User, '@', p.Host) AS who FROM mysql.global_priv p JOIN may ON may.User = p.User AND may.Host = p.Host \
         WHERE {OPEN} AND p.Host NOT IN ('localhost', '127.0.0.1', '::1', @@hostname) AND p.User <> {}",
        literal(login)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_right_counts_and_the_cluster_keeps_its_own_account() {
        let sql = sql("it's me");
        assert!(sql.contains("& 8589967360 ") && sql.contains("p.User <> 'it''s me'"), "{sql}");
    }
}
