//! Copies roles and database-level properties, which neither a database's dump nor logical replication includes. Each server's
//! properties are read as SQL statements. Statements found only on the source are applied, and those only on the cluster are
//! undone.

use std::collections::BTreeSet;

use regent_core::logical::MigrationRecord;

use super::super::session::{Call, SessionGuard, identifier, literal};
use super::{CONTROL_DB, DEFAULT_DB, LogicalMigration};
use crate::error::EngineError;
use crate::postgres::passwords::verifier;

/// A property of a role or database, with the statements that set and undo it. The sort order is a valid execution order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Property {
    kind: Kind,
    /// Empty for a property of a database.
    role: String,
    apply_sql: String,
    undo_sql: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Role,
    Superuser,
    NonSuperuser,
    Password,
    Other,
}

const USER_ROLES: &str = "WITH people AS (SELECT * FROM pg_roles WHERE rolname !~ '^(pg_|regent(_|$))')";

/// Lists role and database properties as statements. Default membership options are omitted, because older servers lack them.
const PROPERTIES: &str = "SELECT 'role' AS kind, rolname::text AS role, format('CREATE ROLE %I', rolname) AS make, '' AS undo FROM people \
    UNION ALL SELECT CASE WHEN rolsuper THEN 'superuser' ELSE 'ordinary' END, rolname, format('ALTER ROLE %I %s CONNECTION LIMIT %s', rolname, \
      (SELECT string_agg(CASE WHEN has THEN word ELSE 'NO' || word END, ' ' ORDER BY word COLLATE \"C\") FROM (VALUES (rolsuper, 'SUPERUSER'), \
       (rolinherit, 'INHERIT'), (rolcreaterole, 'CREATEROLE'), (rolcreatedb, 'CREATEDB'), (rolcanlogin, 'LOGIN'), \
       (rolreplication, 'REPLICATION'), (rolbypassrls, 'BYPASSRLS')) words (has, word)), rolconnlimit), \
      format('ALTER ROLE %I NOLOGIN', rolname) FROM people \
    UNION ALL SELECT '', rolname, format('ALTER ROLE %I VALID UNTIL %L', rolname, rolvaliduntil), \
      format('ALTER ROLE %I VALID UNTIL ''infinity''', rolname) FROM people WHERE rolvaliduntil <> 'infinity' \
    UNION ALL SELECT '', rolname, format('COMMENT ON ROLE %I IS %L', rolname, said), format('COMMENT ON ROLE %I IS NULL', rolname) \
      FROM people, shobj_description(oid, 'pg_authid') said WHERE said IS NOT NULL \
    UNION ALL SELECT '', p.rolname, format('GRANT %s TO %I', m.roleid::regrole, p.rolname) || coalesce(' WITH ' || nullif(concat_ws(', ', \
      CASE WHEN bool_or(m.admin_option) THEN 'ADMIN OPTION' END, CASE WHEN NOT bool_or((j ->> 'set_option')::bool) THEN 'SET false' END, \
      'INHERIT ' || nullif(bool_or((j ->> 'inherit_option')::bool), p.rolinherit)), ''), ''), \
      format('REVOKE %s FROM %I', m.roleid::regrole, p.rolname) FROM pg_auth_members m JOIN people p ON p.oid = m.member, to_jsonb(m) j \
      GROUP BY m.roleid, p.rolname, p.rolinherit \
    UNION ALL SELECT '', '', format('ALTER DATABASE %I OWNER TO %s; ALTER DATABASE %1$I CONNECTION LIMIT %3$s; COMMENT ON DATABASE %1$I IS %4$L', \
      datname, datdba::regrole, datconnlimit, shobj_description(oid, 'pg_database')), '' FROM moved \
    UNION ALL SELECT '', '', format('GRANT %s ON DATABASE %I TO %s', privilege_type, datname, who) \
      || CASE WHEN is_grantable THEN ' WITH GRANT OPTION' ELSE '' END, format('REVOKE %s ON DATABASE %I FROM %s', privilege_type, datname, who) \
      FROM moved, aclexplode(coalesce(datacl, acldefault('d', datdba))), coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') who \
      WHERE who !~ '^regent(_|$)'";

const PASSWORDS: &str = "SELECT 'password' AS kind, p.rolname::text AS role, format('ALTER ROLE %I PASSWORD %L', p.rolname, a.rolpassword) AS make, \
    format('ALTER ROLE %I PASSWORD NULL', p.rolname) AS undo FROM people p JOIN pg_authid a USING (oid) WHERE a.rolpassword IS NOT NULL";

/// Lists `GRANT … ON PARAMETER`, which exists from PostgreSQL 15 on.
const PARAMETER_GRANTS: &str = "SELECT coalesce(rolname::text, '') AS role, format('GRANT %s ON PARAMETER %I TO %s%s', privilege_type, \
    parname, coalesce(quote_ident(rolname), 'PUBLIC'), CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) AS make \
    FROM pg_parameter_acl, aclexplode(paracl) LEFT JOIN people p ON p.oid = grantee WHERE grantee = 0 OR p.oid IS NOT NULL";

/// Per-role and per-database session defaults, except the migration's own read-only default.
const SETTINGS: &str = "SELECT coalesce(p.rolname::text, '') AS role, d.datname::text AS database, setting FROM pg_db_role_setting s \
    LEFT JOIN people p ON p.oid = s.setrole LEFT JOIN moved d ON d.oid = s.setdatabase, unnest(s.setconfig) setting \
    WHERE (s.setrole = 0 OR p.oid IS NOT NULL) AND (s.setdatabase = 0 OR d.oid IS NOT NULL) \
    AND NOT (s.setrole = 0 AND s.setdatabase = 0 AND setting LIKE 'default_transaction_read_only=%')";

/// Parameters whose value is a list. The server quotes each element itself, so `SET` must get them as separate literals.
const LIST_SETTINGS: [&str; 4] = ["search_path", "temp_tablespaces", "session_preload_libraries", "local_preload_libraries"];

impl LogicalMigration {
    /// Copies the source's roles, and the properties of the databases that are already copied. `next` names a database that is
    /// about to be copied, whose properties are included too.
    pub(super) async fn mirror_accounts(
        &self,
        state: &MigrationRecord,
        next: Option<&str>,
        call: Call,
    ) -> Result<(), EngineError> {
        let copied = state.copies.iter().filter(|(_, fingerprint)| fingerprint.is_some()).map(|(name, _)| name.as_str());
        let databases: Vec<String> = copied.chain(next).map(literal).collect();
        let cte = format!(
            "{USER_ROLES}, moved AS (SELECT * FROM pg_database WHERE datname = ANY (ARRAY[{}]::text[]))",
            databases.join(", ")
        );
        let (source, local) = (self.source(CONTROL_DB), self.local(DEFAULT_DB));
        let (mut source, mut local) = (source.connect(call).await?, local.connect(call).await?);
        let reads_passwords = source.row("SELECT has_table_privilege('pg_authid', 'SELECT')::text AS may").await?.flag("may");
        let desired = read_properties(&mut source, &cte, reads_passwords).await?;
        // Two passes, because changing a database's owner also changes its privileges.
        for _ in 0..2 {
            let current = read_properties(&mut local, &cte, reads_passwords).await?;
            let mut steps = reconcile_statements(&desired, &current, &state.own_roles);
            let login = &self.endpoint.login;
            if !reads_passwords && !current.iter().any(|property| property.role == *login) {
                steps.push(format!("ALTER ROLE {} PASSWORD {}", identifier(login), verifier(self.endpoint.password.reveal())));
            }
            if steps.is_empty() {
                break;
            }
            local.run(&steps.join("; ")).await?;
        }
        Ok(())
    }
}

/// A `psql` script that creates this server's roles, and leaves existing roles unchanged.
pub(in crate::postgres) async fn create_roles_script(session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
    // Regent's own roles are created without attributes, and only if a dumped object may refer to them.
    let regent_sql = "SELECT rolname::text AS role, format('CREATE ROLE %I', rolname) AS make FROM pg_roles WHERE rolname ~ '^regent(_|$)' \
        AND (oid = 10 OR oid IN (SELECT refobjid FROM pg_shdepend UNION SELECT roleid FROM pg_auth_members))";
    let regent = session.rows(regent_sql).await?;
    let has_parameters = !session.rows("SELECT WHERE to_regclass('pg_catalog.pg_parameter_acl') IS NOT NULL").await?.is_empty();
    let parameters = if has_parameters { session.rows(&format!("{USER_ROLES} {PARAMETER_GRANTS}")).await? } else { Vec::new() };
    let properties =
        read_properties(session, &format!("{USER_ROLES}, moved AS (SELECT * FROM pg_database WHERE false)"), true).await?;
    let [regent, parameters] = [&regent, &parameters].map(|rows| rows.iter().map(|row| (row.text("role"), row.text("make"))));
    let statements =
        regent.chain(properties.iter().map(|property| (property.role.as_str(), property.apply_sql.as_str()))).chain(parameters);
    let if_new =
        |(role, apply)| format!("SELECT {} WHERE {} <> ALL (:'existing'::text[]) \\gexec\n", literal(apply), literal(role));
    Ok("SELECT array_agg(rolname) AS existing FROM pg_roles \\gset\n".to_owned() + &statements.map(if_new).collect::<String>())
}

async fn read_properties(session: &mut SessionGuard<'_>, cte: &str, passwords: bool) -> Result<BTreeSet<Property>, EngineError> {
    let extra = if passwords { format!("UNION ALL {PASSWORDS}") } else { String::new() };
    let mut all = BTreeSet::new();
    for row in session.rows(&format!("{cte} {PROPERTIES} {extra}")).await? {
        let kind = match row.text("kind") {
            "role" => Kind::Role,
            "superuser" => Kind::Superuser,
            "ordinary" => Kind::NonSuperuser,
            "password" => Kind::Password,
            _ => Kind::Other,
        };
        let [role, apply, undo] = ["role", "make", "undo"].map(|column| row.text(column).to_owned());
        all.insert(Property { kind, role, apply_sql: apply, undo_sql: undo });
    }
    let settings = session.rows(&format!("{cte} {SETTINGS}")).await?;
    all.extend(
        settings.iter().filter_map(|row| setting_property(row.text("role"), row.optional("database"), row.text("setting"))),
    );
    Ok(all)
}

/// Converts a `name=value` entry of `pg_db_role_setting`. Any role can write its own entries, so every part is quoted.
fn setting_property(role: &str, database: Option<&str>, text: &str) -> Option<Property> {
    let (name, value) = text.split_once('=')?;
    let value = if LIST_SETTINGS.contains(&name) {
        split_list(value).iter().map(|part| literal(part)).collect::<Vec<_>>().join(", ")
    } else {
        literal(value)
    };
    let target = if role.is_empty() { "ALL".to_owned() } else { identifier(role) };
    let scope = database.map(|database| format!(" IN DATABASE {}", identifier(database))).unwrap_or_default();
    let (alter, name) = (format!("ALTER ROLE {target}{scope}"), identifier(name));
    Some(Property {
        kind: Kind::Other,
        role: role.to_owned(),
        apply_sql: format!("{alter} SET {name} TO {value}"),
        undo_sql: format!("{alter} RESET {name}"),
    })
}

/// Splits a comma-separated list of optionally quoted names.
fn split_list(list: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_separator = |letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    };
    let unquote =
        |part: &str| part.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).map(|inner| inner.replace("\"\"", "\""));
    list.split(is_separator).map(str::trim).map(|part| unquote(part).unwrap_or_else(|| part.to_owned())).collect()
}

/// The statements that turn `current` into `desired`. The `initial` roles, which predate the migration, lose no property.
/// Superusers among them stay superusers, because the source, such as a managed database, may have no superuser role that its
/// users can log in as.
fn reconcile_statements(desired: &BTreeSet<Property>, current: &BTreeSet<Property>, initial: &BTreeSet<String>) -> Vec<String> {
    let stays_superuser = |role: &String| {
        initial.contains(role) && current.iter().any(|property| property.kind == Kind::Superuser && property.role == *role)
    };
    let undone =
        current.difference(desired).filter(|property| !initial.contains(&property.role)).map(|property| &property.undo_sql);
    let applied = desired
        .difference(current)
        .filter(|property| !(property.kind == Kind::NonSuperuser && stays_superuser(&property.role)))
        .map(|property| &property.apply_sql);
    undone.chain(applied).filter(|statement| !statement.is_empty()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn property(kind: Kind, role: &str, apply: &str) -> Property {
        Property { kind, role: role.to_owned(), apply_sql: apply.to_owned(), undo_sql: format!("not {apply}") }
    }

    #[test]
    fn revocations_are_copied_except_for_roles_that_predate_the_migration() {
        let current = [
            property(Kind::Other, "sales", "staff"),
            property(Kind::Superuser, "postgres", "super"),
            property(Kind::Other, "app", "x"),
        ];
        let desired = [
            property(Kind::NonSuperuser, "postgres", "plain"),
            property(Kind::Password, "postgres", "secret"),
            property(Kind::Role, "new", "create"),
        ];
        let initial = ["postgres", "app"].map(str::to_owned).into();
        assert_eq!(reconcile_statements(&desired.into(), &current.into(), &initial), ["not staff", "create", "secret"]);
    }

    #[test]
    fn role_settings_are_quoted() {
        let apply = |text| setting_property("a\"b", Some("shop"), text).expect("a setting").apply_sql;
        assert_eq!(apply("work_mem=9MB"), r#"ALTER ROLE "a""b" IN DATABASE "shop" SET "work_mem" TO '9MB'"#);
        assert!(apply(r#"search_path="$user", "a,""b", public"#).ends_with(r#"TO '$user', 'a,"b', 'public'"#));
        assert!(apply("search_path=x'; DROP ROLE y").ends_with("TO 'x''; DROP ROLE y'"));
    }
}
