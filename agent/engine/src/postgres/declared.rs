//! PostgreSQL's SQL for declared users and databases.

use async_trait::async_trait;
use regent_core::declared::{Access, Declaration, Outcomes, Privilege, User};
use tokio::time::Instant;

use super::Postgres;
use super::passwords::verifier;
use super::session::{Call, PersistentConnection, Row, SessionGuard, identifier, literal};
use crate::EngineError;
use crate::declared::{ACTION, AccountList, Catalog, DeclaredObjects, Grants, Reconciler, STATEMENT_TIMEOUT};

const TABLE: &str = "regent_declared.objects";

#[async_trait]
impl DeclaredObjects for Postgres {
    async fn apply(&self, declaration: &Declaration, now: u64, deadline: Instant) -> Result<Outcomes, EngineError> {
        // The `marker` connection's commits wait for replicas. `pg_stat_statements` would show passwords.
        let catalog = PostgresCatalog(PersistentConnection::new(
            self.marker.target().clone().with_setting("pg_stat_statements.track", "none"),
        ));
        Ok(Reconciler::open(self, &catalog, now, deadline).await?.run(declaration).await)
    }
}

struct PostgresCatalog(PersistentConnection);

pub(super) async fn list_accounts(session: &mut SessionGuard<'_>) -> Result<AccountList, EngineError> {
    let mut list = AccountList::default();
    let roles = "SELECT rolname::text AS name, ROW(rolcanlogin, rolpassword, extract(epoch FROM rolvaliduntil))::text AS login, \
        ROW(rolsuper, rolcreaterole, rolcreatedb, rolreplication, rolbypassrls, ARRAY(SELECT ROW(roleid::regrole::text, admin_option) \
        FROM pg_auth_members WHERE member = r.oid ORDER BY 1))::text AS privileges FROM pg_authid r WHERE rolname !~ '^regent(_|$)'";
    for row in session.rows(roles).await? {
        list.add(row.text("name"), row.text("login"), [row.text("privileges").to_owned()]);
    }
    if !session.rows(&format!("SELECT WHERE to_regclass('{TABLE}') IS NOT NULL")).await?.is_empty() {
        let records = session.rows(&format!("SELECT name, record FROM {TABLE}")).await?;
        records.iter().for_each(|row| list.add_record(row.text("name"), row.text("record")));
    }
    Ok(list)
}

/// Locks both logins of a user.
pub(super) async fn lock_logins(session: &mut SessionGuard<'_>, name: &str) -> Result<(), EngineError> {
    for role in logins(session, name).await? {
        session.run(&format!("ALTER ROLE {role} NOLOGIN PASSWORD NULL")).await?;
    }
    Ok(())
}

/// The quoted names of a user's logins.
async fn logins(session: &mut SessionGuard<'_>, name: &str) -> Result<Vec<String>, EngineError> {
    let rows = session.rows(&format!("SELECT rolname FROM pg_authid r WHERE {}", is_login_of(name))).await?;
    Ok(rows.iter().map(|row| identifier(row.text("rolname"))).collect())
}

/// A condition on `pg_authid r` for a role and the second login that a password rotation gives it.
fn is_login_of(name: &str) -> String {
    let [first, second, setting] = [name, &format!("{name}_2"), &format!("role={name}")].map(literal);
    format!(
        "(rolname = {first} OR rolname = {second} AND \
         EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = r.oid AND {setting} = ANY(setconfig)))"
    )
}

/// The `schemas` and `relations` that a grant to the role `who` covers, and their possible `owners`.
///
/// Tables of superusers and of extensions are left out, because writing to one such as `cron.job` can give their privileges.
fn covered_sql(who: &str) -> String {
    format!(
        "WITH owners AS (SELECT oid AS id, rolname FROM pg_roles WHERE NOT rolsuper AND rolname <> {who}), \
           schemas AS (SELECT oid, nspname, nspowner FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'), \
           relations AS (SELECT c.oid, relkind, nspname, relname FROM pg_class c JOIN schemas s ON s.oid = relnamespace \
             JOIN owners ON id = relowner WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S'))"
    )
}

/// On tables, and on sequences.
fn privileges_of(access: Access) -> [&'static str; 2] {
    if access == Access::Read { ["SELECT"; 2] } else { ["SELECT, INSERT, UPDATE, DELETE", "SELECT, USAGE, UPDATE"] }
}

/// Sums up the objects of the session's database on which `user` lacks a privilege. It returns no row if there are none.
fn missing_access_sql(user: &str, access: Access) -> String {
    let (who, [tables, sequences]) = (literal(user), privileges_of(access));
    format!(
        "{covered} SELECT concat(count(*), ' ', sum(oid::bigint)) AS missing FROM ( \
           SELECT oid FROM schemas JOIN owners ON id = nspowner WHERE NOT has_schema_privilege({who}, oid, 'USAGE') \
           UNION ALL SELECT oid FROM relations, \
               unnest(string_to_array(CASE relkind WHEN 'S' THEN '{sequences}' ELSE '{tables}' END, ', ')) privilege \
             WHERE NOT CASE relkind WHEN 'S' THEN has_sequence_privilege({who}, oid, privilege) \
               ELSE has_table_privilege({who}, oid, privilege) END \
         ) objects HAVING count(*) > 0",
        covered = covered_sql(&who)
    )
}

/// Grants or revokes access to the present objects of the session's database, and to those that its owner creates later.
fn access_sql(user: &str, access: Access, [verb, preposition]: [&str; 2]) -> String {
    let ([tables, sequences], covered) = (privileges_of(access), covered_sql("who"));
    let body = format!(
        "DECLARE who name := {user}; what text; BEGIN FOR what IN {covered} \
           SELECT format('{verb} CONNECT ON DATABASE %I', current_database()) \
           UNION ALL SELECT format('{verb} USAGE ON SCHEMA %I', nspname) FROM schemas JOIN owners ON id = nspowner \
           UNION ALL SELECT format('{verb} %s %I.%I', \
               CASE relkind WHEN 'S' THEN '{sequences} ON SEQUENCE' ELSE '{tables} ON TABLE' END, nspname, relname) FROM relations \
           UNION ALL SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %I {verb} %s', rolname, objects) \
             FROM pg_database JOIN owners ON id = datdba, \
               unnest(ARRAY['{tables} ON TABLES', '{sequences} ON SEQUENCES', 'USAGE ON SCHEMAS']) objects \
             WHERE datname = current_database() \
         LOOP EXECUTE format('%s {preposition} %I', what, who); END LOOP; END",
        user = literal(user)
    );
    format!("DO {};", literal(&body))
}

fn privilege_sql(role: &str, privilege: Privilege, is_granted: bool) -> String {
    let no = if is_granted { "" } else { "NO" };
    match privilege {
        Privilege::Administrator => format!("ALTER ROLE {role} {no}SUPERUSER;"),
        Privilege::Replication => format!("ALTER ROLE {role} {no}REPLICATION;"),
        Privilege::Monitor if is_granted => format!("GRANT pg_monitor TO {role};"),
        _ => format!("REVOKE pg_monitor FROM {role};"),
    }
}

impl PostgresCatalog {
    async fn session(&self) -> Result<SessionGuard<'_>, EngineError> {
        self.0.lock(Call::new(ACTION, STATEMENT_TIMEOUT)).await
    }

    /// Several statements form one transaction.
    async fn rows(&self, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.session().await?.rows(sql).await
    }

    async fn run(&self, sql: &str) -> Result<(), EngineError> {
        self.rows(sql).await.map(drop)
    }

    fn in_database(&self, name: &str) -> Self {
        Self(PersistentConnection::new(self.0.target().clone().in_database(name)))
    }
}

#[async_trait]
impl Catalog for PostgresCatalog {
    async fn records(&self) -> Result<Vec<(String, String)>, EngineError> {
        if self.rows(&format!("SELECT WHERE to_regclass('{TABLE}') IS NOT NULL")).await?.is_empty() {
            let table = format!("CREATE TABLE {TABLE} (name text PRIMARY KEY, record text NOT NULL)");
            self.run(&format!("CREATE SCHEMA IF NOT EXISTS regent_declared; {table}")).await?;
        }
        let rows = self.rows(&format!("SELECT name, record FROM {TABLE}")).await?;
        Ok(rows.iter().map(|row| (row.text("name").to_owned(), row.text("record").to_owned())).collect())
    }

    async fn save_record(&self, key: &str, json: Option<String>) -> Result<(), EngineError> {
        let key = literal(key);
        let insert = json.map(|json| format!("INSERT INTO {TABLE} VALUES ({key}, {})", literal(&json))).unwrap_or_default();
        self.run(&format!("DELETE FROM {TABLE} WHERE name = {key}; {insert}")).await
    }

    async fn user_state(&self, name: &str) -> Result<Option<String>, EngineError> {
        let sql = format!(
            "SELECT string_agg(ROW(r, pg_has_role(r.oid, 'pg_monitor', 'MEMBER'), ARRAY(SELECT (d.oid, datdba) \
               FROM pg_database d, aclexplode(datacl) WHERE grantee = r.oid ORDER BY d.oid))::text, '' ORDER BY rolname) AS state \
             FROM pg_authid r WHERE {} HAVING bool_or(rolname = {})",
            is_login_of(name),
            literal(name)
        );
        Ok(self.rows(&sql).await?.first().map(|row| row.text("state").to_owned()))
    }

    async fn missing_access(&self, name: &str, grants: &Grants) -> String {
        let mut missing = String::new();
        for (database, access) in grants.databases.iter().filter(|(_, access)| **access != Access::Owner) {
            // A database that accepts no connection must not hold back a new password.
            match self.in_database(database).rows(&missing_access_sql(name, *access)).await {
                Ok(rows) => missing.extend(rows.iter().map(|row| row.text("missing"))),
                Err(error) => tracing::debug!(%error, database, "Cannot check a declared grant"),
            }
        }
        missing
    }

    async fn create_user(&self, user: &User) -> Result<(), EngineError> {
        self.run(&format!("CREATE ROLE {}", identifier(&user.name))).await
    }

    async fn set_password(&self, user: &User) -> Result<(), EngineError> {
        self.run(&format!("ALTER ROLE {} PASSWORD {} VALID UNTIL 'infinity'", identifier(&user.name), verifier(&user.password)))
            .await
    }

    async fn set_grants(&self, user: &User, revoke: &Grants, grant: &Grants) -> Result<(), EngineError> {
        for database in revoke.databases.keys().chain(grant.databases.keys().filter(|name| !revoke.databases.contains_key(*name)))
        {
            let sql = |(grants, words): (&Grants, [&str; 2])| {
                let access = grants.databases.get(database).filter(|access| **access != Access::Owner)?;
                Some(access_sql(&user.name, *access, words))
            };
            let sql: String = [(revoke, ["REVOKE", "FROM"]), (grant, ["GRANT", "TO"])].into_iter().filter_map(sql).collect();
            if !sql.is_empty() && self.has_database(database).await? {
                self.in_database(database).run(&sql).await?;
            }
        }
        let mut sql = String::new();
        let roles = logins(&mut self.session().await?, &user.name).await?;
        for role in roles {
            sql.extend(revoke.privileges.iter().map(|privilege| privilege_sql(&role, *privilege, false)));
            sql.extend(grant.privileges.iter().map(|privilege| privilege_sql(&role, *privilege, true)));
            sql += &format!("ALTER ROLE {role} LOGIN;");
        }
        self.run(&sql).await
    }

    async fn lock_user(&self, name: &str) -> Result<(), EngineError> {
        lock_logins(&mut self.session().await?, name).await?;
        let sessions = "pg_stat_activity JOIN pg_authid r ON r.oid = usesysid";
        self.run(&format!("SELECT pg_terminate_backend(pid) FROM {sessions} WHERE {}", is_login_of(name))).await
    }

    async fn has_database(&self, name: &str) -> Result<bool, EngineError> {
        Ok(!self.rows(&format!("SELECT FROM pg_database WHERE datname = {}", literal(name))).await?.is_empty())
    }

    /// Any session in `template1` would make a copy of that one fail.
    async fn create_database(&self, name: &str, owner: &str) -> Result<(), EngineError> {
        self.run(&format!("CREATE DATABASE {} OWNER {} TEMPLATE template0", identifier(name), identifier(owner))).await
    }

    async fn revoke_public_access(&self, database: &str) -> Result<(), EngineError> {
        self.run(&format!("REVOKE ALL ON DATABASE {} FROM PUBLIC", identifier(database))).await
    }

    async fn create_extension(&self, database: &str, name: &str) -> Result<bool, EngineError> {
        let database = self.in_database(database);
        let is_missing = database.rows(&format!("SELECT FROM pg_extension WHERE extname = {}", literal(name))).await?.is_empty();
        if is_missing {
            database.run(&format!("SET LOCAL search_path = public; CREATE EXTENSION {} CASCADE", identifier(name))).await?;
        }
        Ok(is_missing)
    }

    async fn drop_database(&self, name: &str) -> Result<(), EngineError> {
        self.run(&format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", identifier(name))).await
    }
}
