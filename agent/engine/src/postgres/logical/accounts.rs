//! Copies roles and database-level properties, which neither a database's dump nor logical replication includes. Both servers
//! describe theirs as statements. Those only on the source are applied, and those only on the cluster are undone.

use std::collections::BTreeSet;

use regent_core::logical::Note;

use super::super::session::{Call, Lease, identifier, literal};
use super::{CONTROL, HOME, Logical};
use crate::error::EngineError;

/// What is so, in the order in which it can be made so.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Fact {
    kind: Kind,
    /// Whom it is about; empty: a database.
    role: String,
    make: String,
    undo: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Role,
    Superuser,
    Ordinary,
    Password,
    Other,
}

const PEOPLE: &str = "WITH people AS (SELECT * FROM pg_roles WHERE rolname !~ '^(pg_|regent(_|$))')";

/// Options of a membership are said only where they are not the usual ones: older servers know none.
const FACTS: &str = "SELECT 'role' AS kind, rolname::text AS role, format('CREATE ROLE %I', rolname) AS make, '' AS undo FROM people \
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

/// From PostgreSQL 15 on.
const PARAMETER_GRANTS: &str = "SELECT coalesce(rolname::text, '') AS role, format('GRANT %s ON PARAMETER %I TO %s%s', privilege_type, \
    parname, coalesce(quote_ident(rolname), 'PUBLIC'), CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END) AS make \
    FROM pg_parameter_acl, aclexplode(paracl) LEFT JOIN people p ON p.oid = grantee WHERE grantee = 0 OR p.oid IS NOT NULL";

/// What sessions begin with, but for the one that is the move's.
const SETTINGS: &str = "SELECT coalesce(p.rolname::text, '') AS role, d.datname::text AS database, setting FROM pg_db_role_setting s \
    LEFT JOIN people p ON p.oid = s.setrole LEFT JOIN moved d ON d.oid = s.setdatabase, unnest(s.setconfig) setting \
    WHERE (s.setrole = 0 OR p.oid IS NOT NULL) AND (s.setdatabase = 0 OR d.oid IS NOT NULL) \
    AND NOT (s.setrole = 0 AND s.setdatabase = 0 AND setting LIKE 'default_transaction_read_only=%')";

/// Settings whose parts a server quotes by itself.
const LISTS: [&str; 4] = ["search_path", "temp_tablespaces", "session_preload_libraries", "local_preload_libraries"];

// === impl Logical ===

impl Logical {
    /// Makes the roles here as they are there, and the databases of the `note` that have a copy, and the one that is getting it.
    pub(super) async fn mirror_accounts(&self, note: &Note, next: Option<&str>, call: Call) -> Result<(), EngineError> {
        let copied = note.copies.iter().filter(|(_, print)| print.is_some()).map(|(name, _)| name.as_str());
        let databases: Vec<String> = copied.chain(next).map(literal).collect();
        let with = format!(
            "{PEOPLE}, moved AS (SELECT * FROM pg_database WHERE datname = ANY (ARRAY[{}]::text[]))",
            databases.join(", ")
        );
        let (there, here) = (self.there(CONTROL), self.here(HOME));
        let (mut there, mut here) = (there.connect(call).await?, here.connect(call).await?);
        let reads_passwords = there.row("SELECT has_table_privilege('pg_authid', 'SELECT')::text AS may").await?.flag("may");
        let theirs = facts(&mut there, &with, reads_passwords).await?;
        // Another owner changes a database's rights, too.
        for _ in 0..2 {
            let ours = facts(&mut here, &with, reads_passwords).await?;
            let mut steps = difference(&theirs, &ours, &note.own_roles);
            let login = &self.place.login;
            if !reads_passwords && !ours.iter().any(|fact| fact.role == *login) {
                steps.push(format!("ALTER ROLE {} PASSWORD {}", identifier(login), literal(self.place.password.reveal())));
            }
            if steps.is_empty() {
                break;
            }
            here.run(&steps.join("; ")).await?;
        }
        Ok(())
    }
}

/// A `psql` script that creates this server's roles. It leaves every role that exists already as it is.
pub(in crate::postgres) async fn script(session: &mut Lease<'_>) -> Result<String, EngineError> {
    // Regent's own roles come without any attribute, and only where objects can name them.
    let named = "SELECT rolname::text AS role, format('CREATE ROLE %I', rolname) AS make FROM pg_roles WHERE rolname ~ '^regent(_|$)' \
        AND (oid = 10 OR oid IN (SELECT refobjid FROM pg_shdepend UNION SELECT roleid FROM pg_auth_members))";
    let own = session.rows(named).await?;
    let has_parameters = !session.rows("SELECT WHERE to_regclass('pg_catalog.pg_parameter_acl') IS NOT NULL").await?.is_empty();
    let parameters = if has_parameters { session.rows(&format!("{PEOPLE} {PARAMETER_GRANTS}")).await? } else { Vec::new() };
    let facts = facts(session, &format!("{PEOPLE}, moved AS (SELECT * FROM pg_database WHERE false)"), true).await?;
    let [own, parameters] = [&own, &parameters].map(|rows| rows.iter().map(|row| (row.text("role"), row.text("make"))));
    let statements = own.chain(facts.iter().map(|fact| (fact.role.as_str(), fact.make.as_str()))).chain(parameters);
    let if_new =
        |(role, make)| format!("SELECT {} WHERE {} <> ALL (:'existing'::text[]) \\gexec\n", literal(make), literal(role));
    Ok("SELECT array_agg(rolname) AS existing FROM pg_roles \\gset\n".to_owned() + &statements.map(if_new).collect::<String>())
}

async fn facts(session: &mut Lease<'_>, with: &str, passwords: bool) -> Result<BTreeSet<Fact>, EngineError> {
    let more = if passwords { format!("UNION ALL {PASSWORDS}") } else { String::new() };
    let mut all = BTreeSet::new();
    for row in session.rows(&format!("{with} {FACTS} {more}")).await? {
        let kind = match row.text("kind") {
            "role" => Kind::Role,
            "superuser" => Kind::Superuser,
            "ordinary" => Kind::Ordinary,
            "password" => Kind::Password,
            _ => Kind::Other,
        };
        let [role, make, undo] = ["role", "make", "undo"].map(|column| row.text(column).to_owned());
        all.insert(Fact { kind, role, make, undo });
    }
    let settings = session.rows(&format!("{with} {SETTINGS}")).await?;
    all.extend(settings.iter().filter_map(|row| setting(row.text("role"), row.optional("database"), row.text("setting"))));
    Ok(all)
}

/// Of `name=value`, as the catalogue has it. Any role can write its own, so none of it is taken as SQL.
fn setting(role: &str, database: Option<&str>, text: &str) -> Option<Fact> {
    let (name, value) = text.split_once('=')?;
    let value = if LISTS.contains(&name) {
        parts(value).iter().map(|part| literal(part)).collect::<Vec<_>>().join(", ")
    } else {
        literal(value)
    };
    let who = if role.is_empty() { "ALL".to_owned() } else { identifier(role) };
    let place = database.map(|database| format!(" IN DATABASE {}", identifier(database))).unwrap_or_default();
    let (alter, name) = (format!("ALTER ROLE {who}{place}"), identifier(name));
    Some(Fact {
        kind: Kind::Other,
        role: role.to_owned(),
        make: format!("{alter} SET {name} TO {value}"),
        undo: format!("{alter} RESET {name}"),
    })
}

/// Of names that are parted by commas, and quoted where they need it.
fn parts(list: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_end = |letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    };
    let bare =
        |part: &str| part.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).map(|inner| inner.replace("\"\"", "\""));
    list.split(is_end).map(str::trim).map(|part| bare(part).unwrap_or_else(|| part.to_owned())).collect()
}

/// Nothing is taken from the roles that the cluster had before, and its superusers stay so: an old server may have had none of people's.
fn difference(theirs: &BTreeSet<Fact>, ours: &BTreeSet<Fact>, own: &BTreeSet<String>) -> Vec<String> {
    let is_kept =
        |role: &String| own.contains(role) && ours.iter().any(|fact| fact.kind == Kind::Superuser && fact.role == *role);
    let undone = ours.difference(theirs).filter(|fact| !own.contains(&fact.role)).map(|fact| &fact.undo);
    let made =
        theirs.difference(ours).filter(|fact| !(fact.kind == Kind::Ordinary && is_kept(&fact.role))).map(|fact| &fact.make);
    undone.chain(made).filter(|statement| !statement.is_empty()).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fact(kind: Kind, role: &str, make: &str) -> Fact {
        Fact { kind, role: role.to_owned(), make: make.to_owned(), undo: format!("not {make}") }
    }

    #[test]
    fn what_was_taken_away_there_is_taken_away_here_but_not_from_the_clusters_own() {
        let ours =
            [fact(Kind::Other, "sales", "staff"), fact(Kind::Superuser, "postgres", "super"), fact(Kind::Other, "app", "x")];
        let theirs = [
            fact(Kind::Ordinary, "postgres", "plain"),
            fact(Kind::Password, "postgres", "secret"),
            fact(Kind::Role, "new", "create"),
        ];
        let own = ["postgres", "app"].map(str::to_owned).into();
        assert_eq!(difference(&theirs.into(), &ours.into(), &own), ["not staff", "create", "secret"]);
    }

    #[test]
    fn a_roles_settings_stay_text() {
        let make = |text| setting("a\"b", Some("shop"), text).expect("a setting").make;
        assert_eq!(make("work_mem=9MB"), r#"ALTER ROLE "a""b" IN DATABASE "shop" SET "work_mem" TO '9MB'"#);
        assert!(make(r#"search_path="$user", "a,""b", public"#).ends_with(r#"TO '$user', 'a,"b', 'public'"#));
        assert!(make("search_path=x'; DROP ROLE y").ends_with("TO 'x''; DROP ROLE y'"));
    }
}
