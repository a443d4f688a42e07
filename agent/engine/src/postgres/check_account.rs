//! The logins of consistency checks. The primary creates each when a check first needs it.
//!
//! The planner calls the functions in a table's index and statistics expressions. So a table of an ordinary role is read by a login
//! that has only that role's privileges. `SET ROLE` would not do, because a function can reset it.

use super::as_owner::{create_role_sql, runs_users_code_sql};
use super::passwords::verifier;
use super::session::{Call, Row, Target, identifier, literal};
use super::sync_rule::skip_login_triggers_sql;
use crate::error::{EngineError, Fault};
use crate::verify::{ACCOUNT, missing_account_error};

/// Matches the names of all these logins.
pub(super) const NAMES: &str = "^regent_check(_[0-9]+(_rls)?)?$";

/// Joins the owner `o` of the relation `c`.
const OWNER: &str = "pg_roles o WHERE o.oid = CASE c.relowner WHEN 'pg_database_owner'::regrole \
    THEN (SELECT datdba FROM pg_database WHERE datname = current_database()) ELSE c.relowner END";

/// Another role's table whose policies this login would bypass.
const FOREIGN_POLICIES: &str = "SELECT FROM pg_class c WHERE relrowsecurity AND NOT pg_has_role(relowner, 'USAGE') \
    AND has_any_column_privilege(c.oid, 'SELECT')";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Login {
    /// The OID and name of the role whose tables it reads. `None` reads all tables, and is used for those of superusers.
    owner: Option<(u32, String)>,
    /// For a table that forces row security on its owner.
    bypasses_policies: bool,
}

impl Login {
    /// The columns of a table `c` that [`Self::of_table`] needs.
    pub(super) fn columns() -> String {
        format!(
            "(SELECT o.oid || ' ' || rolname FROM {OWNER} AND NOT rolsuper) AS owner, \
             (c.relrowsecurity AND c.relforcerowsecurity)::text AS forced"
        )
    }

    pub(super) fn of_table(row: &Row) -> Self {
        let owner = row.text("owner").split_once(' ').and_then(|(oid, name)| Some((oid.parse().ok()?, name.to_owned())));
        Self { bypasses_policies: owner.is_some() && row.flag("forced"), owner }
    }

    pub(super) fn name(&self) -> String {
        let suffix = if self.bypasses_policies { "_rls" } else { "" };
        self.owner.as_ref().map_or_else(|| ACCOUNT.to_owned(), |(oid, _)| format!("{ACCOUNT}_{oid}{suffix}"))
    }

    /// Fails if reading the table would lend its functions a privilege. Its name may be another table's by now.
    pub(super) fn guard_sql(&self, table: &str) -> String {
        let is_owner = self.owner.as_ref().map_or_else(|| "rolsuper".to_owned(), |(oid, _)| format!("o.oid = '{oid}'"));
        let mut faults = vec![(format!("NOT EXISTS (SELECT FROM {OWNER} AND {is_owner})"), "its owner has changed")];
        if self.owner.is_none() {
            let problem = "a superuser owns it, but an ordinary role owns a function in its indexes";
            faults.push((runs_users_code_sql("c.tableoid, c.oid"), problem));
        } else if self.bypasses_policies {
            let problem = "it forces row security, and its owner is subject to the policies of other tables";
            faults.push((format!("EXISTS ({FOREIGN_POLICIES})"), problem));
        }
        // A failing cast is the way to raise an error without PL/pgSQL, which a database may have revoked.
        let cases: String = faults.iter().map(|(condition, problem)| format!("WHEN {condition} THEN '{problem}' ")).collect();
        format!("SELECT (CASE {cases}ELSE '1' END || '')::int FROM pg_class c WHERE c.oid = {}::regclass", literal(table))
    }

    /// After a `refused` login to `database`, creates the role or grants it `CONNECT`. Returns `refused` if the login failed for a
    /// reason other than its password or that privilege.
    pub(super) async fn repair(
        &self,
        admin: &Target,
        database: &str,
        refused: EngineError,
        call: Call,
    ) -> Result<(), EngineError> {
        let statements = match refused.sqlstate() {
            // Before the role exists, no rule of `pg_hba.conf` may match it.
            Some("28P01" | "28000") => None,
            Some("42501") => Some(format!("GRANT CONNECT ON DATABASE {} TO {}", identifier(database), self.name())),
            _ => return Err(refused),
        };
        self.prepare(admin, database, statements, refused, call).await
    }

    /// Creates the role if it is missing. A login would find that out too, but the server would log a wrong password.
    pub(super) async fn create_if_missing(&self, admin: &Target, database: &str, call: Call) -> Result<(), EngineError> {
        let found = admin.connect(call).await?.rows(&format!("SELECT 1 FROM pg_roles WHERE rolname = '{}'", self.name())).await?;
        if !found.is_empty() {
            return Ok(());
        }
        self.prepare(admin, database, None, call.error(Fault::Refused, format!("there is no role {}", self.name())), call).await
    }

    /// Runs `statements`, or else creates the role.
    async fn prepare(
        &self,
        admin: &Target,
        database: &str,
        statements: Option<String>,
        refused: EngineError,
        call: Call,
    ) -> Result<(), EngineError> {
        let mut session = admin.connect(call).await?;
        if session.row("SELECT pg_is_in_recovery() AS standby").await?.flag("standby") {
            return Err(missing_account_error(&refused));
        }
        tracing::info!(account = self.name(), database, "Preparing the account for consistency checks");
        session.run(&statements.unwrap_or_else(|| self.create_sql(admin.password().reveal()))).await
    }

    /// SQL that creates the role. It first drops any existing role of that name, because the user who created that role could be a
    /// member of it and would gain its privileges. It also drops the logins of owners that are gone. Any user can prevent
    /// a drop by a grant in another database, so such a role is locked and renamed instead.
    fn create_sql(&self, password: &str) -> String {
        let (name, password) = (self.name(), verifier(password));
        let create = match &self.owner {
            None => format!("CREATE ROLE {name} LOGIN BYPASSRLS IN ROLE pg_read_all_data PASSWORD {password}"),
            Some((_, owner)) => {
                let options = format!("{}BYPASSRLS PASSWORD {password}", if self.bypasses_policies { "" } else { "NO" });
                create_role_sql(&name, &options, &[owner.clone()].into())
            }
        };
        format!(
            "DO $$ DECLARE old name; BEGIN FOR old IN SELECT rolname FROM pg_roles WHERE rolname = '{name}' OR rolname ~ '{NAMES}' \
             AND rolname <> '{ACCOUNT}' AND split_part(rolname, '_', 3) NOT IN (SELECT oid::text FROM pg_roles) \
             LOOP BEGIN EXECUTE format('DROP OWNED BY %1$I; DROP ROLE %1$I', old); EXCEPTION WHEN dependent_objects_still_exist THEN \
             EXECUTE format('ALTER ROLE %1$I NOLOGIN; ALTER ROLE %1$I RENAME TO regent_unused_%2$s', old, \
             (SELECT oid FROM pg_roles WHERE rolname = old)); END; END LOOP; END $$; {create}; \
             ALTER ROLE {name} SET lc_messages = 'C'; ALTER ROLE {name} SET log_statement = 'none'; \
             ALTER ROLE {name} SET log_min_duration_statement = -1; {}",
            skip_login_triggers_sql(&name)
        )
    }
}

/// A statement that gives the existing logins the agent's new password.
pub(super) fn set_password_sql(password: &str) -> String {
    let body = format!(
        "DECLARE login name; BEGIN FOR login IN SELECT rolname FROM pg_roles WHERE rolname ~ '{NAMES}' \
         LOOP EXECUTE format('ALTER ROLE %I PASSWORD %L', login, {}); END LOOP; END",
        verifier(password)
    );
    format!("DO {};", literal(&body))
}
