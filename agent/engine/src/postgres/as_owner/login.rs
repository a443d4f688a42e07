//! Temporary login roles with the privileges of an object's owner, so that a restore does not need the owner's password.

use std::collections::BTreeSet;

use super::Ids;
use crate::config::Secret;
use crate::error::EngineError;
use crate::postgres::passwords::verifier;
use crate::postgres::session::{Call, Row, SessionGuard, Target, identifier, literal};
use crate::user_accounts::random_password;

/// The prefix of the logins that load a dump.
pub(crate) const LOADER_PREFIX: &str = "regent_load_";

/// Creates `regent_loaders`, the group role of the temporary logins. `pg_hba.conf` admits its members from the local host only.
const CREATE_GROUP: &str = "DO $$ BEGIN IF to_regrole('regent_loaders') IS NULL THEN CREATE ROLE regent_loaders; END IF; END $$";

/// Lists the privileges needed to create the objects in `wanted`, a CTE that [`OwnerLogin::create`] prepends. An owner may lack
/// them, for example if a DBA created the objects.
///
/// Only dependencies whose creation required a privilege are followed. Any user can create a dependency on any object through an
/// OID literal, and must not gain access to the object that way.
const NEEDED_PRIVILEGES: &str = "\
    , parts (classid, objid) AS (TABLE wanted UNION SELECT d.classid, d.objid FROM pg_depend d \
        JOIN wanted w ON (refclassid, refobjid) = (w.classid, w.objid) WHERE deptype IN ('a', 'i')), \
    used (classid, objid) AS (TABLE wanted UNION SELECT refclassid, refobjid FROM pg_depend JOIN parts USING (classid, objid) \
        WHERE objsubid > 0 AND refclassid = 'pg_type'::regclass OR refobjsubid > 0 OR refclassid = 'pg_opclass'::regclass \
        UNION SELECT 'pg_proc'::regclass::oid, tgfoid FROM pg_trigger WHERE (tableoid, oid) IN (TABLE parts)), \
    needs (privilege, kind, name) AS ( \
        SELECT 'CREATE', 'schema', o.schema FROM wanted, pg_identify_object(classid, objid, 0) o \
        UNION SELECT 'USAGE', 'schema', o.schema FROM used, pg_identify_object(classid, objid, 0) o \
        UNION SELECT 'CREATE', 'tablespace', quote_ident(spcname) FROM pg_class c JOIN pg_tablespace s ON s.oid = reltablespace \
            WHERE (c.tableoid, c.oid) IN (TABLE parts) \
        UNION SELECT 'INSERT', 'table', oid::regclass::text FROM pg_class WHERE relkind = 'r' AND (tableoid, oid) IN (TABLE wanted) \
        UNION SELECT 'TRIGGER', 'table', tgrelid::regclass::text FROM pg_trigger WHERE (tableoid, oid) IN (TABLE wanted) \
        UNION SELECT 'EXECUTE', 'function', tgfoid::regprocedure::text FROM pg_trigger WHERE (tableoid, oid) IN (TABLE parts) \
        UNION SELECT 'REFERENCES', 'table', confrelid::regclass::text FROM pg_constraint \
            WHERE contype = 'f' AND (tableoid, oid) IN (TABLE parts) \
        UNION SELECT 'USAGE', 'server', quote_ident(srvname) FROM pg_foreign_table JOIN pg_foreign_server s ON s.oid = ftserver \
            WHERE ('pg_class'::regclass::oid, ftrelid) IN (TABLE wanted)) \
    SELECT coalesce(json_agg(needs), '[]')::text AS needs FROM needs WHERE name IS NOT NULL";

/// Grants `login` each of `needs` that one of `owners` lacks.
///
/// `ALTER … OWNER TO` also requires the new owner to have `CREATE` on the schema. The temporary login grants that itself, so
/// dropping the login revokes it.
const GRANT_MISSING: &str = "FOR need IN SELECT * FROM json_to_recordset(needs) n (privilege text, kind text, name text), unnest(owners) who \
    LOOP BEGIN \
        EXECUTE format('SELECT has_%s_privilege($1, $2, $3)', need.kind) INTO has USING need.who, \
            CASE WHEN need.kind IN ('table', 'function') THEN need.name ELSE (parse_ident(need.name))[1] END, need.privilege; \
        CONTINUE WHEN has; \
        EXECUTE format('GRANT %s ON %s %s TO %I WITH GRANT OPTION', \
            need.privilege, replace(need.kind, 'server', 'foreign server'), need.name, login); \
        CONTINUE WHEN (need.privilege, need.kind) <> ('CREATE', 'schema'); \
        EXECUTE format('SET ROLE %I; GRANT CREATE ON SCHEMA %s TO %I; RESET ROLE', login, need.name, need.who); \
    EXCEPTION WHEN undefined_table OR undefined_function OR undefined_object OR invalid_schema_name THEN NULL; END; END LOOP;";

/// Disables event triggers for the login, because they could write outside the restored objects.
const SKIP_EVENT_TRIGGERS: &str = "IF current_setting('event_triggers', true) IS NOT NULL THEN \
        EXECUTE format('ALTER ROLE %I SET event_triggers = off', login); \
    ELSIF EXISTS (SELECT FROM pg_event_trigger) THEN \
        EXECUTE format('ALTER ROLE %I SET session_replication_role = replica', login); END IF;";

const RECORD_CREATOR: &str = "EXECUTE format('COMMENT ON ROLE %I IS %L', login, 'for backend ' || pg_backend_pid());";

/// Finds the logins left by killed loads, as a pattern for [`drop_roles`]. A load has ended if the session that created its login
/// is gone.
pub(crate) const ABANDONED_LOGINS: &str = "SELECT string_agg('^' || rolname || '$', '|') FROM pg_roles r \
    WHERE rolname ~ '^regent_load_[0-9a-f]{8}$' AND NOT pg_is_in_recovery() AND NOT EXISTS (SELECT FROM pg_stat_activity \
        WHERE usename = session_user AND 'for backend ' || pid = shobj_description(r.oid, 'pg_authid'))";

pub(crate) struct OwnerLogin {
    pub(crate) name: String,
    pub(crate) password: Secret,
}

impl OwnerLogin {
    /// Creates a login in `admin`'s database that can restore `objects` of `source`. [`drop_roles`] removes it.
    pub(crate) async fn create(
        source: &mut SessionGuard<'_>,
        admin: &mut SessionGuard<'_>,
        owners: &BTreeSet<String>,
        objects: &Ids,
        with_code: &Ids,
    ) -> Result<Self, EngineError> {
        // An ordinary role's function must not get around the triggers that bind its owner.
        let skip_triggers = if objects.is_disjoint(with_code) { SKIP_EVENT_TRIGGERS } else { "" };
        let wanted: String = objects.iter().map(|(catalog, oid)| format!("({catalog}::oid, {oid}::oid), ")).collect();
        let wanted = wanted.trim_end_matches(", ");
        let needs = source.row(&format!("WITH wanted (classid, objid) AS (VALUES {wanted}) {NEEDED_PRIVILEGES}")).await?;
        // Use a random name, so that a leftover role that cannot be dropped does not block the next restore.
        let (name, password) = (format!("{LOADER_PREFIX}{}", &random_password().reveal()[..8]), random_password());
        let prepare = format!(
            "DECLARE login name := '{name}'; owners name[] := ARRAY[{}]; needs json := {}; need record; has boolean; \
             BEGIN {GRANT_MISSING} {skip_triggers} {RECORD_CREATOR} END",
            owners.iter().map(|owner| literal(owner)).collect::<Vec<_>>().join(", "),
            literal(needs.text("needs"))
        );
        let role = create_role_sql(&name, &format!("PASSWORD {}", verifier(password.reveal())), owners);
        admin.run(&format!("{role}; DO {}", literal(&prepare))).await?;
        Ok(Self { name, password })
    }
}

/// Statements that create a login role that is a member of `owners` and may connect to the current database.
pub(crate) fn create_role_sql(name: &str, options: &str, owners: &BTreeSet<String>) -> String {
    let owners: String = owners.iter().map(|owner| format!(", {}", identifier(owner))).collect();
    format!(
        "{CREATE_GROUP}; CREATE ROLE {name} LOGIN {options} IN ROLE regent_loaders{owners}; ALTER ROLE {name} SET role = 'none'; \
         DO $$ BEGIN IF NOT has_database_privilege('{name}', current_database(), 'CONNECT') THEN \
         EXECUTE format('GRANT CONNECT ON DATABASE %I TO {name}', current_database()); END IF; END $$"
    )
}

/// Drops the roles whose names match the regular expression, with their sessions and privileges.
pub(crate) async fn drop_roles(admin: &Target, call: Call, pattern: &str) -> Result<(), EngineError> {
    let roles = format!(
        "SELECT oid, rolname, (SELECT string_agg(DISTINCT roleid::regrole::text, ', ') FROM pg_auth_members WHERE member = r.oid) \
         AS groups FROM pg_roles r WHERE rolname ~ {}",
        literal(pattern)
    );
    let (mut session, mut result) = (admin.connect(call).await?, Ok(()));
    for role in session.rows(&roles).await? {
        result = result.and(drop_role(admin, &mut session, &role).await);
    }
    result
}

async fn drop_role(admin: &Target, session: &mut SessionGuard<'_>, role: &Row) -> Result<(), EngineError> {
    let (oid, name) = (role.text("oid"), identifier(role.text("rolname")));
    // Revoke its memberships first, because revoking a privilege cascades only if the role has it through no other role.
    let revoke = role.optional("groups").map(|groups| format!("REVOKE {groups} FROM {name}")).unwrap_or_default();
    session.run(&format!("ALTER ROLE {name} NOLOGIN; {revoke}")).await?;
    session.run(&format!("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usesysid = '{oid}'")).await?;
    let databases =
        format!("SELECT datname FROM pg_database WHERE oid IN (SELECT dbid FROM pg_shdepend WHERE refobjid = '{oid}')");
    for database in session.rows(&databases).await? {
        let target = admin.clone().in_database(database.text("datname"));
        target.connect(session.call()).await?.run(&format!("DROP OWNED BY {name}")).await?;
    }
    session.run(&format!("DROP OWNED BY {name}; DROP ROLE {name}")).await
}
