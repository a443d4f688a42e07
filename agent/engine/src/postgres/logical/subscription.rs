//! Creates the subscription of a database. It is set up so that applying rows never runs a user's function as a superuser.

use std::path::Path;

use super::super::as_owner::{create_role_sql, with_users_code_sql};
use super::super::session::{Call, SessionGuard, literal};
use super::{LogicalMigration, SHORT_TIMEOUT, definitions, query_names};
use crate::error::{EngineError, Fault};

/// The name prefix of the dedicated role that owns a subscription and applies its changes. The database's OID follows.
pub(super) const APPLIER_PREFIX: &str = "regent_apply_";
const WRITE_PRIVILEGES: &str = "SELECT,INSERT,UPDATE,DELETE,TRUNCATE";

impl LogicalMigration {
    pub(super) async fn subscribe(&self, database: &str) -> Result<(), EngineError> {
        let slot = literal(&self.create_slots(database).await?);
        let (source, local, call) =
            (self.source(database), self.local(database), Call::new("subscribe to the source server", SHORT_TIMEOUT));
        let (source_options, mut session) = (source.connect(call).await?.default_options().await?, local.connect(call).await?);
        // From version 16 on, the apply worker switches to each table's owner. Use a dedicated role instead on older versions, or
        // if policies or privileges restrict an owner.
        let restricted = definitions::names_sql(&format!(
            "c.relkind = 'r' AND (c.relforcerowsecurity OR {})",
            lacks_write_privileges("c.relowner")
        ));
        let can_switch = session.major() >= Some(16);
        let needs_role = !can_switch || !session.rows(&restricted).await?.is_empty();
        let as_role = if needs_role && can_switch { ", run_as_owner = true, password_required = false" } else { "" };
        // Without `disable_on_error`, a failing worker would restart ten times a second.
        let options = format!(
            "slot_name = {slot}, create_slot = false, synchronous_commit = off, streaming = off, disable_on_error = true"
        );
        // Paths are relative, because the subscription replicates to members with other data directories.
        let (name, conninfo) = (&self.name, literal(&self.conninfo(database, Path::new(""), &source_options)));
        // An apply worker takes no startup options, so override a database's `role` setting at the role level.
        let owner = if needs_role {
            self.applier_role_sql(&mut session).await?
        } else {
            "ALTER ROLE regent SET role = 'none'".to_owned()
        };
        session
            .run(&format!(
                "CREATE SUBSCRIPTION {name} CONNECTION {conninfo} PUBLICATION {name} WITH ({options}{as_role}); {owner}"
            ))
            .await
    }

    /// Statements that make a new role the subscription's owner. It has the non-superuser table owners' privileges, and may write
    /// every table.
    async fn applier_role_sql(&self, session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
        let oid = query_names(session, "SELECT oid AS name FROM pg_database WHERE datname = current_database()").await?.concat();
        let (role, name, tables) =
            (format!("{APPLIER_PREFIX}{oid}"), &self.name, definitions::user_relations_sql() + " AND c.relkind = 'r'");
        let owners = format!(
            "SELECT rolname AS name FROM pg_roles WHERE NOT rolsuper AND rolname !~ '^pg_' AND oid IN (SELECT relowner FROM {tables})"
        );
        let owners = query_names(session, &owners).await?;
        refuse_shared_code(session, &tables).await?;
        let create = create_role_sql(&role, "BYPASSRLS", &owners.into_iter().collect());
        // Make the role a superuser briefly, because version 15 transfers a subscription only to a superuser.
        Ok(format!(
            "{create}; ALTER ROLE {role} SUPERUSER; ALTER SUBSCRIPTION {name} OWNER TO {role}; ALTER ROLE {role} NOSUPERUSER; \
             GRANT USAGE ON SCHEMA {name} TO {role}; GRANT {WRITE_PRIVILEGES} ON {name}.marks TO {role}; \
             DO $$ DECLARE what text; BEGIN FOR what IN SELECT '{WRITE_PRIVILEGES} ON ' || c.oid::regclass FROM {tables} AND {} \
             UNION SELECT 'USAGE ON SCHEMA ' || n.oid::regnamespace FROM {tables} AND NOT has_schema_privilege('{role}', n.oid, 'USAGE') \
             LOOP EXECUTE format('GRANT %s TO {role}', what); END LOOP; END $$",
            lacks_write_privileges(&literal(&role))
        ))
    }
}

/// A condition on a table `c`: `role` cannot apply every kind of change to it.
fn lacks_write_privileges(role: &str) -> String {
    format!("EXISTS (SELECT FROM unnest('{{{WRITE_PRIVILEGES}}}'::text[]) may WHERE NOT has_table_privilege({role}, c.oid, may))")
}

/// The applying role can write all `tables`, so one owner's functions must not run in its session if there is another owner.
async fn refuse_shared_code(session: &mut SessionGuard<'_>, tables: &str) -> Result<(), EngineError> {
    let owners = query_names(session, &format!("SELECT DISTINCT pg_get_userbyid(relowner) AS name FROM {tables}")).await?;
    let with_code = with_users_code_sql("true");
    let with_code = format!("SELECT c.oid::regclass::text AS name FROM {tables} AND (c.tableoid, c.oid) IN ({with_code})");
    let with_code = query_names(session, &with_code).await?;
    let ([_, _, ..], [table, ..]) = (&owners[..], &with_code[..]) else { return Ok(()) };
    let reason = format!(
        "the functions of {table} could write the tables of {}: give the tables one owner, or migrate to PostgreSQL 16 or later \
         without forced row security",
        owners.join(", ")
    );
    Err(session.call().error(Fault::Refused, reason))
}
