//! A standalone PostgreSQL server with its configuration outside the data directory, as on Debian.

use std::path::Path;

use anyhow::{Context, Result};
use sqlx::ConnectOptions as _;
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::old_server::{OldServer, write_server_file};
use super::snapshot::Connector;

/// The superuser's name. `initdb` takes it from the operating system user that runs the servers.
pub(super) const SUPERUSER: &str = "regent-db";
pub(super) const PASSWORD: &str = "old secret";

/// Named queries whose results make up a snapshot.
pub(super) const CONTENT_QUERIES: &[(&str, &str)] = &[
    ("tables", "SELECT count(*)::text, sum(hashtextextended(o::text, 0))::text FROM orders o"),
    (
        "roles",
        "SELECT a.rolname::text, a.rolsuper::text, a.rolcanlogin::text, a.rolpassword, r.rolconfig::text \
         FROM pg_authid a JOIN pg_roles r ON r.oid = a.oid WHERE a.rolname !~ '^(pg_|regent(_|$))' ORDER BY 1",
    ),
    (
        "memberships",
        "SELECT roleid::regrole::text, member::regrole::text FROM pg_auth_members \
         WHERE roleid::regrole::text !~ '^(pg_|regent_)' AND member::regrole::text !~ '^(pg_|regent_)' ORDER BY 1, 2",
    ),
    ("rights", "SELECT relname::text, relacl::text FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1"),
    (
        "databases",
        "SELECT datname::text, datdba::regrole::text, datcollate::text, datacl::text FROM pg_database WHERE datname <> 'postgres' ORDER BY 1",
    ),
    (
        "functions",
        "SELECT proname::text, md5(pg_get_functiondef(oid)) FROM pg_proc WHERE pronamespace = 'public'::regnamespace ORDER BY 1",
    ),
    ("triggers", "SELECT tgname::text, pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1"),
    (
        "columns",
        "SELECT table_name::text, column_name::text, data_type::text, is_nullable::text, column_default::text \
         FROM information_schema.columns WHERE table_schema = 'public' ORDER BY 1, ordinal_position",
    ),
    ("indexes", "SELECT indexdef FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1"),
    ("views", "SELECT viewname::text, definition FROM pg_views WHERE schemaname = 'public' ORDER BY 1"),
];

pub(super) const SETTINGS_QUERY: &str = "SELECT name, setting FROM pg_settings WHERE context <> 'internal'";

/// Parameters that the server's operator has changed.
pub(super) const TUNED_PARAMETERS: &[&str] =
    &["work_mem", "max_connections", "shared_buffers", "random_page_cost", "log_min_duration_statement", "search_path"];

const MAIN_CONF: &str = "\
data_directory = 'DATA'
hba_file = 'ETC/pg_hba.conf'
ident_file = 'ETC/pg_ident.conf'
external_pid_file = 'ETC/server.pid'
unix_socket_directories = 'ETC'
listen_addresses = '127.0.0.1'
port = PORT
max_connections = 50
include_dir = 'conf.d'
";

const TUNED_CONF: &str = "\
work_mem = '7MB'
max_connections = 77
shared_buffers = 96MB
search_path = '\"$user\", public, shared'
log_min_duration_statement = 5s
";

/// A Latin-1 comment for the configuration files, to test the adoption of files that are not valid UTF-8.
const LATIN1_COMMENT: &[u8] = b"# gepr\xfcft\n";

/// Debian's defaults, plus one rejected user.
const HBA_CONF: &str = "\
local all all peer
host all outsider 127.0.0.1/32 reject
host all all 127.0.0.1/32 scram-sha-256
host all all ::1/128 scram-sha-256
local replication all peer
";

pub(super) fn create(old: &OldServer<'_>) -> Result<()> {
    let (etc, port) = (old.config_dir.display().to_string(), old.port().to_string());
    write_server_file(&old.config_dir.join("password"), PASSWORD)?;
    let args = ["-D", old.data_dir(), "--auth-local=peer", "--auth-host=scram-sha-256", "--encoding=UTF8", "--locale=C.UTF-8"];
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).chain([format!("--pwfile={etc}/password")]).collect();
    old.run_tool("initdb", &args)?;
    write_server_file(
        &old.config_dir.join("postgresql.conf"),
        MAIN_CONF.replace("DATA", old.data_dir()).replace("ETC", &etc).replace("PORT", &port),
    )?;
    write_server_file(&old.config_dir.join("conf.d/tuned.conf"), TUNED_CONF)?;
    write_server_file(&old.config_dir.join("pg_hba.conf"), [LATIN1_COMMENT, HBA_CONF.as_bytes()].concat())?;
    for name in ["postgresql.conf", "pg_hba.conf"] {
        // Add invalid UTF-8 to the data directory's unused copies too, because undoing the adoption must restore them.
        let file = Path::new(old.data_dir()).join(name);
        write_server_file(&file, [LATIN1_COMMENT, std::fs::read(&file)?.as_slice()].concat())?;
    }
    write_server_file(&old.config_dir.join("pg_ident.conf"), "")
}

/// Whether the server on `port` enforces the `reject` rule for the user `outsider` in `HBA_CONF`.
pub(super) async fn rejects_outsider(port: u16) -> bool {
    let options = PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(port).username("outsider").password("outside");
    let refused = options.database("shop").ssl_mode(PgSslMode::Disable).connect().await.err();
    refused.is_some_and(|error| error.to_string().contains("pg_hba.conf rejects connection"))
}

pub(super) fn server_command(old: &OldServer<'_>) -> (&'static str, Vec<String>) {
    let file = format!("config_file={}/postgresql.conf", old.config_dir.display());
    ("postgres", vec!["-D".to_owned(), old.data_dir().to_owned(), "-c".to_owned(), file])
}

pub(super) async fn populate(old: &OldServer<'_>, rows: u32) -> Result<()> {
    let (port, app) = (old.port(), old.cluster.app_account());
    let admin = Connector::postgres(port, "postgres");
    let global_statements = [
        "CREATE DATABASE shop".to_owned(),
        "CREATE ROLE outsider LOGIN PASSWORD 'outside'".to_owned(),
        format!("CREATE ROLE {} LOGIN PASSWORD '{}'", app.user, app.password),
        format!("CREATE DATABASE {} OWNER {}", app.database, app.user),
        "ALTER SYSTEM SET random_page_cost = 1.5".to_owned(),
        "SELECT pg_reload_conf()".to_owned(),
    ];
    for statement in global_statements {
        admin.query(&statement).await.with_context(|| statement.clone())?;
    }
    let shop = Connector::postgres(port, "shop");
    let statements = [
        "CREATE TABLE orders (id bigserial PRIMARY KEY, customer int, amount numeric(10,2), note text)".to_owned(),
        format!("INSERT INTO orders (customer, amount, note) SELECT n % 9, n, repeat('x', 60) FROM generate_series(1, {rows}) n"),
        "CREATE FUNCTION gross(net numeric) RETURNS numeric LANGUAGE sql IMMUTABLE AS 'SELECT net * 1.2'".to_owned(),
        "CREATE FUNCTION checked() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.amount := abs(NEW.amount); RETURN NEW; END $$".to_owned(),
        "CREATE TRIGGER checked BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION checked()".to_owned(),
        "CREATE VIEW totals AS SELECT customer, sum(amount) AS total FROM orders GROUP BY customer".to_owned(),
        "CREATE ROLE staff".to_owned(),
        "CREATE ROLE sales LOGIN IN ROLE staff PASSWORD 'Secret-1'".to_owned(),
        "ALTER ROLE sales SET work_mem = '9MB'".to_owned(),
        "GRANT SELECT, INSERT ON orders TO staff".to_owned(),
    ];
    for statement in statements {
        shop.query(&statement).await.with_context(|| statement.clone())?;
    }
    Ok(())
}
