//! Fixtures of the source server, with many objects that logical replication does not copy by itself.

use anyhow::{Context as _, Result, ensure};

use super::super::migration::{edit_configs, output_text, run_preflight};
use super::super::postgres::{PASSWORD, SUPERUSER};
use super::super::snapshot::Connector;
use super::Scenario;

/// The role with which the cluster logs in to a managed source. Like a managed database's admin account, it is a member of the
/// roles that own the data, but is not a superuser.
pub(super) const MIGRATION_USER: &str = "mover";
/// A database name that needs quoting everywhere.
const QUOTED_DB: &str = r#"it's "odd"=\x"#;

const ROLES_SQL: &str = "CREATE ROLE boss; CREATE ROLE staff NOINHERIT; CREATE ROLE guests; CREATE ROLE \"Sales, EU\" LOGIN PASSWORD 'Secret-1' \
     CONNECTION LIMIT 9 VALID UNTIL '2099-01-01'; GRANT staff TO \"Sales, EU\" WITH ADMIN OPTION; GRANT guests TO \"Sales, EU\"; \
     ALTER ROLE \"Sales, EU\" SET search_path = '$user', 'a,b', public; COMMENT ON ROLE boss IS 'it''s hers'";

const SHOP_SQL: &str = "SET ROLE boss; CREATE TABLE orders (id bigserial PRIMARY KEY, customer int, amount numeric(10,2), note text, \
     gross numeric GENERATED ALWAYS AS (amount * 1.2) STORED); \
     CREATE FUNCTION doubled() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.amount := NEW.amount * 2; RETURN NEW; END $$; \
     CREATE TRIGGER doubled BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION doubled(); \
     INSERT INTO orders (customer, amount, note) SELECT n % 9, n % 1000, repeat('x', 60) FROM generate_series(1, ROWS) n; \
     CREATE TABLE events (id int GENERATED ALWAYS AS IDENTITY, at date, PRIMARY KEY (id, at)) PARTITION BY RANGE (at); \
     CREATE TABLE events_old PARTITION OF events FOR VALUES FROM (MINVALUE) TO ('2020-01-01'); CREATE TABLE events_new PARTITION OF events DEFAULT; \
     INSERT INTO events (at) VALUES ('2019-05-05'), ('2021-05-05'); \
     CREATE TABLE log (line text); INSERT INTO log VALUES ('a'), ('a'); CREATE UNLOGGED TABLE cache (key int); \
     CREATE TABLE secrets (id int PRIMARY KEY); INSERT INTO secrets VALUES (1), (2); ALTER TABLE secrets ENABLE ROW LEVEL SECURITY; \
     CREATE POLICY first ON secrets USING (id = 1); CREATE SEQUENCE tickets; SELECT setval('tickets', 500, false); \
     CREATE MATERIALIZED VIEW totals AS SELECT customer, sum(amount) AS total FROM orders GROUP BY customer; \
     CREATE MATERIALIZED VIEW all_totals AS SELECT sum(total) FROM totals; GRANT SELECT, INSERT ON orders TO staff; \
     REVOKE CONNECT ON DATABASE shop FROM PUBLIC; GRANT CONNECT ON DATABASE shop TO staff; ALTER DATABASE shop SET work_mem = '9MB'";

/// Pairs of database and query whose results the migration must preserve.
const CONTENT_QUERIES: &[(&str, &str)] = &[
    ("shop", "SELECT count(*)::text, sum(hashtext(o::text))::text FROM orders o"),
    (
        "shop",
        "SELECT tableoid::regclass::text, e::text FROM events e UNION ALL SELECT 'log', line FROM log UNION ALL SELECT 's', id::text FROM secrets ORDER BY 1, 2",
    ),
    ("shop", "SELECT t::text FROM all_totals t UNION ALL SELECT last_value || ' ' || is_called FROM tickets"),
    ("shop", "SELECT sequencename::text, last_value::text FROM pg_sequences ORDER BY 1"),
    (
        "shop",
        "SELECT relname::text, relowner::regrole::text, relkind::text, relrowsecurity::text, has_table_privilege('staff', oid, 'INSERT')::text, \
         (SELECT string_agg(attname, ',' ORDER BY attnum) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0) \
         FROM pg_class c WHERE relnamespace = 'public'::regnamespace ORDER BY 1",
    ),
    (
        "shop",
        "SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal UNION ALL SELECT evtname FROM pg_event_trigger ORDER BY 1",
    ),
    (
        "shop",
        "SELECT (rolname, rolsuper, rolinherit, rolcanlogin, rolconnlimit, rolvaliduntil, shobj_description(oid, 'pg_authid'))::text \
         FROM pg_roles WHERE rolname !~ '^(pg_|regent(_|$))' ORDER BY 1",
    ),
    (
        "shop",
        "SELECT roleid::regrole::text, member::regrole::text, admin_option::text FROM pg_auth_members \
         WHERE member::regrole::text !~ '^(pg_|regent_)' ORDER BY 1, 2",
    ),
    (
        "shop",
        "SELECT setrole::regrole::text, (SELECT datname::text FROM pg_database WHERE oid = setdatabase), setconfig::text FROM pg_db_role_setting \
         WHERE setrole::regrole::text !~ '^regent(_|$)' ORDER BY 1, 2",
    ),
    (
        "shop",
        "SELECT datname::text, datdba::regrole::text, encoding::text, datcollate::text, has_database_privilege('guests', oid, 'CONNECT')::text, \
         has_database_privilege('staff', oid, 'CONNECT')::text FROM pg_database WHERE NOT datistemplate AND datname <> 'postgres' ORDER BY 1",
    ),
    (QUOTED_DB, "SELECT * FROM \"Größe\""),
];

/// Content that only a superuser owns or can read.
const SUPERUSER_QUERIES: &[(&str, &str)] = &[
    ("postgres", "SELECT * FROM notes"),
    ("shop", "SELECT rolname::text, rolpassword FROM pg_authid WHERE rolname !~ '^(pg_|regent(_|$))' ORDER BY 1"),
];

impl Scenario<'_> {
    pub(super) async fn query_source(&self, database: &str, sql: &str) -> Result<Vec<String>> {
        Connector::postgres(self.source.port(), database).query(sql).await.with_context(|| sql.to_owned())
    }

    pub(super) async fn populate_source(&self, rows: u32) -> Result<()> {
        let app = self.cluster.app_account();
        let statements = [
            // Set this explicitly, because PostgreSQL 13 has a different default.
            "ALTER ROLE CURRENT_USER SET password_encryption = 'scram-sha-256'".to_owned(),
            ROLES_SQL.to_owned(),
            format!("CREATE ROLE {} LOGIN PASSWORD '{}'", app.user, app.password),
            format!(
                "CREATE ROLE {MIGRATION_USER} LOGIN CREATEROLE REPLICATION PASSWORD '{PASSWORD}' IN ROLE boss, pg_signal_backend"
            ),
            format!("GRANT {} TO {MIGRATION_USER} WITH ADMIN OPTION", app.user),
            format!("CREATE DATABASE {} OWNER {}", app.database, app.user),
            "CREATE DATABASE shop OWNER boss".to_owned(),
            format!(
                "CREATE DATABASE \"{}\" OWNER boss TEMPLATE template0 ENCODING 'LATIN1' LC_COLLATE 'C' LC_CTYPE 'C'",
                QUOTED_DB.replace('"', "\"\"")
            ),
        ];
        for statement in statements {
            self.query_source("postgres", &statement).await?;
        }
        self.query_source("shop", &SHOP_SQL.replace("ROWS", &rows.to_string())).await?;
        self.query_source(
            QUOTED_DB,
            "SET ROLE boss; CREATE TABLE \"Größe\" (word text PRIMARY KEY); INSERT INTO \"Größe\" VALUES ('süß')",
        )
        .await?;
        if self.source_user == SUPERUSER {
            self.query_source("postgres", "CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes VALUES (7)").await?;
        }
        // The serial primary key detects a sequence that repeats values after the cutover: all inserts would fail.
        let create_table = "CREATE TABLE moved (writer int, number int, id bigserial PRIMARY KEY)";
        Connector::application(self.cluster, self.source.port()).query(create_table).await.map(drop)
    }

    /// Checks that `regent migrate` reports every blocker, then fixes them.
    pub(super) async fn fix_blockers(&mut self) -> Result<()> {
        let refused = run_preflight(self.cluster, &[])?;
        let output = output_text(&refused);
        for reason in
            ["wal_level", "without a primary key", "public.log", "max_slot_wal_keep_size", "public.cache", "public.totals"]
        {
            ensure!(!refused.status.success() && output.contains(reason), "regent move-in does not say '{reason}': {output}");
        }
        self.query_source("shop", "ALTER TABLE log REPLICA IDENTITY FULL").await?;
        for setting in ["wal_level = logical", "max_slot_wal_keep_size = '4GB'", "max_prepared_transactions = 1"] {
            self.query_source("shop", &format!("ALTER SYSTEM SET {setting}")).await?;
        }
        edit_configs(self.cluster, |settings| {
            settings["database"]["server_settings"]["max_logical_replication_workers"] = "6".into();
        })?;
        self.restart_source().await
    }

    /// Kills and restarts the source server. The start is retried, because backends outlive the postmaster briefly.
    pub(super) async fn restart_source(&mut self) -> Result<()> {
        self.source.kill();
        super::wait_for("the old server again", async || self.source.start().await.map(|()| true)).await
    }

    /// Changes roles and advances a sequence on the source just before the cutover. Logical replication copies neither change.
    pub(super) async fn change_roles(&self) -> Result<()> {
        let sql = "CREATE ROLE late LOGIN PASSWORD 'late'; REVOKE guests FROM \"Sales, EU\"; ALTER ROLE \"Sales, EU\" PASSWORD 'Secret-2'; \
             SELECT nextval('orders_id_seq')";
        self.query_source("shop", sql).await.map(drop)
    }

    pub(super) async fn read_content(&self, port: u16) -> Result<Vec<Vec<String>>> {
        let mut results = Vec::new();
        for (database, sql) in CONTENT_QUERIES.iter().chain(SUPERUSER_QUERIES.iter().filter(|_| self.source_user == SUPERUSER)) {
            results.push(Connector::postgres_as(port, database, self.source_user).query(sql).await.context(*sql)?);
        }
        Ok(results)
    }
}
