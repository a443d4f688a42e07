//! Restores a `pg_dump` archive in batches, each in a session of the objects' owner.

use std::path::Path;
use std::time::Duration;

use regent_supervisor::protocol::{FileContent, Tool};

use super::toc::{Batch, Entry, Ids, Owners, Toc};
use super::{OwnerLogin, drop_roles, with_users_code_sql};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::postgres::directory::run_tool;
use crate::postgres::session::{Call, SessionGuard, Target, literal};

const ACTION: &str = "load the dump";
/// Limits the entries per `pg_restore` run, because their list must fit one request to the supervisor.
const ENTRIES_PER_JOB: usize = 50_000;
const MAX_NAMED_OBJECTS: usize = 10;

/// Finds the role that restores each object: see [`Owners`]. Types and functions without expressions go to the bootstrap
/// superuser (OID 10), because creating them may need its privileges.
const OWNERS_SQL: &str = "\
    WITH of_table (classid, objid, relid) AS (SELECT tableoid, oid, oid FROM pg_class \
        UNION ALL SELECT c.tableoid, oid, inhparent FROM pg_class c JOIN pg_inherits ON inhrelid = oid WHERE NOT relispartition \
        UNION ALL SELECT tableoid, oid, adrelid FROM pg_attrdef UNION ALL SELECT tableoid, oid, conrelid FROM pg_constraint \
        UNION ALL SELECT tableoid, oid, ev_class FROM pg_rewrite UNION ALL SELECT tableoid, oid, tgrelid FROM pg_trigger \
        UNION ALL SELECT tableoid, oid, polrelid FROM pg_policy UNION ALL SELECT tableoid, oid, stxrelid FROM pg_statistic_ext), \
    owned (classid, objid, roleid) AS (SELECT classid, objid, relowner FROM of_table JOIN pg_class ON oid = relid \
        UNION ALL SELECT tableoid, oid, stxowner FROM pg_statistic_ext \
        UNION ALL SELECT c.tableoid, c.oid, typowner FROM pg_constraint c JOIN pg_type t ON t.oid = contypid \
        UNION ALL SELECT tableoid, oid, CASE typtype WHEN 'd' THEN typowner ELSE 10::oid END FROM pg_type \
        UNION ALL SELECT p.tableoid, p.oid, CASE WHEN prokind = 'a' OR lanpltrusted AND (pronargdefaults > 0 OR prosrc = '' \
            OR proconfig IS NULL AND NOT proleakproof AND prosupport::oid = 0) THEN proowner ELSE 10::oid END \
            FROM pg_proc p JOIN pg_language l ON l.oid = prolang) \
    SELECT classid, objid, CASE WHEN NOT rolsuper THEN rolname END AS owner FROM owned \
    JOIN pg_database d ON datname = current_database() \
    JOIN pg_roles r ON r.oid = CASE roleid WHEN to_regrole('pg_database_owner')::oid THEN datdba ELSE roleid END \
    WHERE objid >= 16384";

/// Whether loading runs the expressions of the object `d`. It only stores those of functions, defaults, triggers, policies and views.
const RUNS_IN_LOAD: &str = "CASE d.classid WHEN 'pg_class'::regclass THEN (SELECT relkind NOT IN ('v', 'c', 'f') FROM pg_class WHERE oid = d.objid) \
    WHEN 'pg_rewrite'::regclass THEN (SELECT relkind = 'm' FROM pg_rewrite w JOIN pg_class c ON c.oid = ev_class WHERE w.oid = d.objid) \
    WHEN 'pg_attrdef'::regclass THEN (SELECT attgenerated <> '' FROM pg_attrdef a \
        JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE a.oid = d.objid) \
    ELSE d.classid IN ('pg_constraint'::regclass, 'pg_statistic_ext'::regclass) END";

/// A checksum of the names of relations, functions and types. [`Archive::restore_as_owner`] appends a condition on `owner`.
const NAMES_FINGERPRINT: &str = "SELECT sum(hashtextextended(concat(oid, ' ', name) COLLATE \"C\", 0))::text AS fingerprint FROM ( \
    SELECT oid, oid::regclass::text, relowner FROM pg_class UNION ALL SELECT oid, oid::regprocedure::text, proowner FROM pg_proc \
    UNION ALL SELECT oid, oid::regtype::text, typowner FROM pg_type) o (oid, name, owner) WHERE oid >= 16384 AND";

/// An archive in the custom format.
pub(crate) struct Archive<'a> {
    host: &'a dyn Host,
    run_dir: &'a Path,
    pub(crate) file: String,
    /// The timeout for one run of `pg_restore`.
    timeout: Duration,
    pub(crate) toc: Toc,
    /// More arguments for `pg_restore`.
    pub(crate) options: Vec<String>,
}

/// The database that an archive is restored into.
pub(crate) struct RestoreTarget {
    /// Sessions of the agent's account.
    pub(crate) admin: Target,
    /// Whether clients can use the database meanwhile.
    pub(crate) is_live: bool,
}

impl<'a> Archive<'a> {
    /// Reads the table of contents of `file`. Only the server's OS user may read the listing, so the superuser session `local`
    /// fetches it.
    pub(crate) async fn open(
        (host, run_dir): (&'a dyn Host, &'a Path),
        local: &mut SessionGuard<'_>,
        file: String,
        timeout: Duration,
    ) -> Result<Self, EngineError> {
        let listing = format!("{file}.toc");
        let args = ["--list", "--verbose", "--file", &listing, &file].map(str::to_owned).into();
        run_tool(host, ACTION, Tool::PgRestore, args, Vec::new(), Vec::new(), timeout).await?;
        let row = local.row(&format!("SELECT encode(pg_read_binary_file({}), 'escape') AS toc", literal(&listing))).await?;
        Ok(Self { host, run_dir, file, timeout, toc: Toc::parse(row.text("toc")), options: Vec::new() })
    }

    /// The file for `--use-list`.
    pub(crate) fn use_list_file(&self, entries: &[&Entry]) -> FileContent {
        let text = entries.iter().map(|entry| format!("{};\n", entry.number)).collect();
        FileContent { path: self.run_dir.join("restore.list"), text }
    }

    /// Creates the archive's database, empty. `source` is a session in the database that was dumped.
    pub(crate) async fn create_database(&self, source: &mut SessionGuard<'_>, admin: &Target) -> Result<(), EngineError> {
        self.run_pg_restore(admin, &source.default_options().await?, "--create", &self.toc.database_entries()).await
    }

    /// Restores `entries`. `source` is a session in the database that was dumped.
    pub(crate) async fn restore(
        &self,
        source: &mut SessionGuard<'_>,
        to: &RestoreTarget,
        entries: &[&Entry],
    ) -> Result<(), EngineError> {
        if entries.is_empty() {
            return Ok(());
        }
        let (owners, with_code) = self.check_code(source, entries).await?;
        let unknown = |entry| EngineError::new(ACTION, Fault::Refused, format!("{entry} was dropped during the dump"));
        let mut admin = to.admin.connect(source.call()).await?;
        for batch in self.toc.batches(entries, &owners).map_err(unknown)? {
            if batch.owners.is_empty() {
                self.run_pg_restore(&to.admin, &admin.default_options().await?, to.transaction_option(), &batch.entries).await?;
            } else {
                self.restore_as_owner(source, &mut admin, to, &batch, &with_code).await?;
            }
        }
        Ok(())
    }

    /// The objects of `source` whose load would run an ordinary role's code.
    pub(crate) async fn objects_with_users_code(source: &mut SessionGuard<'_>) -> Result<Ids, EngineError> {
        let rows = source.rows(&with_users_code_sql(RUNS_IN_LOAD)).await?;
        Ok(rows.iter().map(|row| ["classid", "objid"].map(|column| row.parse(column).unwrap_or(0)).into()).collect())
    }

    /// Fails if loading `entries` would lend a privilege. Returns all objects' owners, and [`Self::objects_with_users_code`].
    pub(crate) async fn check_code(
        &self,
        source: &mut SessionGuard<'_>,
        entries: &[&Entry],
    ) -> Result<(Owners, Ids), EngineError> {
        let mut owners = Owners::new();
        for row in source.rows(OWNERS_SQL).await? {
            let id = ["classid", "objid"].map(|column| row.parse(column).unwrap_or(0)).into();
            owners.entry(id).or_default().push(row.optional("owner").map(str::to_owned));
        }
        let with_code = Self::objects_with_users_code(source).await?;
        Self::refuse_lending(source, &self.toc.shared_code(entries, &owners, &with_code)).await?;
        Ok((owners, with_code))
    }

    /// An ordinary role's code must get neither a superuser's privileges, nor those of two owners whose tables are linked.
    pub(crate) async fn refuse_lending(source: &mut SessionGuard<'_>, objects: &Ids) -> Result<(), EngineError> {
        let mut names = Vec::new();
        for (catalog, oid) in objects.iter().take(MAX_NAMED_OBJECTS) {
            names.push(
                source.row(&format!("SELECT pg_describe_object({catalog}, {oid}, 0) AS name")).await?.text("name").to_owned(),
            );
        }
        let reason = format!(
            "loading {} would run an ordinary role's function, operator, domain or view with the privileges of a superuser or of \
             several owners: review the output of --into-file and load it yourself, or see docs/security/accounts.md#limits",
            names.join(", ")
        );
        if names.is_empty() { Ok(()) } else { Err(EngineError::new(ACTION, Fault::Refused, reason)) }
    }

    async fn restore_as_owner(
        &self,
        source: &mut SessionGuard<'_>,
        admin: &mut SessionGuard<'_>,
        to: &RestoreTarget,
        batch: &Batch<'_>,
        with_code: &Ids,
    ) -> Result<(), EngineError> {
        let owners = batch.owners.iter().map(|owner| literal(owner)).collect::<Vec<_>>().join(", ");
        let fingerprint_sql = format!("{NAMES_FINGERPRINT} pg_get_userbyid(owner) NOT IN ({owners}, 'pg_database_owner')");
        let before = if to.is_live { None } else { Some(admin.row(&fingerprint_sql).await?) };
        let options = admin.default_options().await?;
        let objects = batch.entries.iter().flat_map(|entry| self.toc.objects_evaluated_by(entry)).collect();
        // A copy has none of the users' triggers yet, and a migration's own event trigger would refuse the load.
        let bound = if to.is_live { with_code } else { &Ids::new() };
        let login = OwnerLogin::create(source, admin, &batch.owners, &objects, bound).await?;
        let restored = self
            .run_pg_restore(
                &to.admin.unprivileged(&login.name, &login.password),
                &options,
                to.transaction_option(),
                &batch.entries,
            )
            .await;
        let dropped = drop_roles(&to.admin, Call::new(ACTION, self.timeout), &format!("^{}$", login.name)).await;
        restored.and(dropped).map_err(|error| error.with_object(format!("with the privileges of {owners}")))?;
        // Fail if user code in this batch replaced another role's object. A schema's owner can do that to any object in the
        // schema. A later batch would run the replacement with the other role's privileges.
        if let Some(before) = before
            && admin.row(&fingerprint_sql).await?.text("fingerprint") != before.text("fingerprint")
        {
            let reason = format!("a function of {owners} dropped or renamed another role's object during the load");
            return Err(EngineError::new(ACTION, Fault::Refused, reason));
        }
        Ok(())
    }

    async fn run_pg_restore(&self, login: &Target, options: &str, mode: &str, entries: &[&Entry]) -> Result<(), EngineError> {
        for entries in entries.chunks(ENTRIES_PER_JOB) {
            let (list, (env, password)) =
                (self.use_list_file(entries), login.for_tool(self.run_dir.join("restore.pgpass"), options));
            let use_list = format!("--use-list={}", list.path.display());
            // Pass the database in PGDATABASE, because `--dbname` would parse its name as a connection string.
            let args = ["--no-password", "--dbname=application_name=regent", "--exit-on-error", mode, &use_list, &self.file];
            let args = args.into_iter().filter(|arg| !arg.is_empty()).map(str::to_owned).chain(self.options.iter().cloned());
            run_tool(self.host, ACTION, Tool::PgRestore, args.collect(), env, vec![list, password], self.timeout).await?;
        }
        Ok(())
    }
}

impl RestoreTarget {
    /// Uses a single transaction only in a live database. A whole-database restore may have more tables than one transaction can
    /// lock.
    fn transaction_option(&self) -> &'static str {
        if self.is_live { "--single-transaction" } else { "" }
    }
}
