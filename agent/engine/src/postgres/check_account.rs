//! The read-only role for consistency checks. The primary creates it when a check first needs it.

use super::session::{Call, Target, identifier, literal};
use super::sync_rule::skip_login_triggers_sql;
use crate::error::EngineError;
use crate::verify::{ACCOUNT, missing_account_error};

/// After a `refused` login to `database`, creates the role or grants it `CONNECT`. Returns `refused` if the login failed for a
/// reason other than its password or that privilege.
pub(super) async fn repair(admin: &Target, database: &str, refused: EngineError, call: Call) -> Result<(), EngineError> {
    let statements = match refused.sqlstate() {
        Some("28P01") => None,
        Some("42501") => Some(format!("GRANT CONNECT ON DATABASE {} TO {ACCOUNT}", identifier(database))),
        _ => return Err(refused),
    };
    let mut session = admin.connect(call).await?;
    if session.row("SELECT pg_is_in_recovery() AS standby").await?.flag("standby") {
        return Err(missing_account_error(&refused));
    }
    tracing::info!(account = ACCOUNT, database, "Preparing the account for consistency checks");
    session.run(&statements.unwrap_or_else(|| create_sql(admin.password().reveal()))).await
}

/// SQL that creates the role. It first drops any existing role of that name, because the user who created that role could be a
/// member of it and would gain its privileges.
fn create_sql(password: &str) -> String {
    format!(
        "DO $$ BEGIN IF to_regrole('{ACCOUNT}') IS NOT NULL THEN DROP OWNED BY {ACCOUNT}; DROP ROLE {ACCOUNT}; END IF; END $$; \
         CREATE ROLE {ACCOUNT} LOGIN BYPASSRLS IN ROLE pg_read_all_data PASSWORD {}; ALTER ROLE {ACCOUNT} SET lc_messages = 'C'; \
         ALTER ROLE {ACCOUNT} SET log_statement = 'none'; ALTER ROLE {ACCOUNT} SET log_min_duration_statement = -1; {}",
        literal(password),
        skip_login_triggers_sql(ACCOUNT)
    )
}

/// A statement that gives the role the agent's new password, if the role exists.
pub(super) fn set_password_sql(password: &str) -> String {
    let body =
        format!("BEGIN ALTER ROLE {ACCOUNT} PASSWORD {}; EXCEPTION WHEN undefined_object THEN NULL; END", literal(password));
    format!("DO {};", literal(&body))
}
