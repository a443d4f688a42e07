//! Runs `pg_upgrade` on a disposable copy of the data, so it can link files instead of copying them again.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{Rpc, Tool};

use super::directory::{call_supervisor, run_tool};
use super::session::{Call, TOOL_OPTIONS, identifier};
use super::{Postgres, hba, settings, subscriptions, user_code};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::major_upgrade::{MajorUpgrade, OldInstallation, UpgradeProfile};
use crate::traits::*;
use crate::types::SyncRule;

const ACTION: &str = "upgrade the data";
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for `initdb` and `pg_upgrade`. Linking files and dumping the schema takes minutes, or longer with many tables.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Isolates the servers that `pg_upgrade` starts. Before version 17 they would consume the live cluster's subscriptions.
const ISOLATION_OPTIONS: &str = "-c archive_mode=off -c max_logical_replication_workers=0 -c cron.launch_active_jobs=off \
    -c dynamic_shared_memory_type=mmap -c logging_collector=off";

/// The old cluster's `initdb` properties. Column names differ before version 17, and ICU rules exist only from 16.
const INITDB_PROPERTIES: &str = "\
    SELECT (SELECT rolname FROM pg_roles WHERE oid = 10)::text AS superuser, pg_encoding_to_char(encoding)::text AS encoding, \
    datcollate::text AS collate, datctype::text AS ctype, datlocprovider::text AS provider, \
    coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale') AS locale, to_jsonb(d) ->> 'daticurules' AS rules, \
    current_setting('data_checksums') AS checksums, \
    (SELECT (setting::bigint >> 20)::text FROM pg_settings WHERE name = 'wal_segment_size') AS segment, \
    (SELECT count(*) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%')::text AS spaces \
    FROM pg_database d WHERE datname = 'template0'";

/// Removes a column option that only version 17.12 knows, and that `pg_upgrade` would pass to the new version.
const DROP_ATTVER_OPTION_SQL: &str = "\
    UPDATE pg_attribute SET attoptions = nullif(ARRAY(SELECT o FROM unnest(attoptions) o WHERE o NOT LIKE 'pg\\_attver=%'), '{}') \
    WHERE attoptions::text LIKE '%pg\\_attver=%'";

/// Whether this system's collation version differs from the one that built the database's indexes.
const COLLATION_CHANGED: &str = "\
    SELECT coalesce(datcollversion <> pg_database_collation_actual_version(oid), false)::text AS otherwise \
    FROM pg_database WHERE datname = current_database()";

/// Lists the indexes that depend on a collation version, which bytewise collations lack. `own` marks a non-default collation:
/// such an index is always rebuilt, because `initdb` has overwritten the version that built it.
const COLLATED_INDEXES: &str = "\
    SELECT format('%I.%I', n.nspname, c.relname) AS name, bool_or(k.collprovider <> 'd')::text AS own \
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_collation k ON k.oid = ANY (i.indcollation) WHERE c.relkind = 'i' \
    AND (k.collprovider = 'd' OR (k.collprovider IN ('c', 'i') AND pg_collation_actual_version(k.oid) IS NOT NULL)) GROUP BY 1";

#[async_trait]
impl MajorUpgrade for Postgres {
    async fn prepare_old_cluster(&self, deadline: Duration) -> Result<UpgradeProfile, EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        self.run_in_each_database(Call::new(ACTION, deadline), DROP_ATTVER_OPTION_SQL).await?;
        self.block_user_code(Call::new(ACTION, deadline)).await?;
        let carried = self.subscription_statements(Call::new(ACTION, deadline)).await?;
        let mut session = self.control.lock(Call::new(ACTION, deadline)).await?;
        // Drop the slots, which have no consumers on this copy, because `pg_upgrade` refuses data with slots.
        session.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active").await?;
        let row = session.row(INITDB_PROPERTIES).await?;
        if row.text("spaces") != "0" {
            return Err(session.call().error(Fault::Refused, "the copy shares a tablespace with the old data"));
        }
        let mut initdb = vec![
            format!("--encoding={}", row.text("encoding")),
            format!("--lc-collate={}", row.text("collate")),
            format!("--lc-ctype={}", row.text("ctype")),
            format!("--wal-segsize={}", row.text("segment")),
        ];
        let (provider, option) = match row.text("provider") {
            "i" => ("icu", "--icu-locale"),
            "b" => ("builtin", "--builtin-locale"),
            _ => ("libc", ""),
        };
        initdb.push(format!("--locale-provider={provider}"));
        initdb.extend(row.optional("locale").filter(|_| !option.is_empty()).map(|locale| format!("{option}={locale}")));
        initdb.extend(row.optional("rules").map(|rules| format!("--icu-rules={rules}")));
        initdb.push(if row.text("checksums") == "on" { "--data-checksums" } else { "--no-data-checksums" }.to_owned());
        Ok(UpgradeProfile { superuser: row.text("superuser").to_owned(), initdb, carried })
    }

    async fn allow_trust_auth(&self, host: &dyn Host) -> Result<(), EngineError> {
        // Trust is safe here: only `pg_upgrade` can connect, because the socket is in its private directory.
        let files = vec![settings::file(hba::HBA_FILE, "local all all trust\n".to_owned())];
        call_supervisor(host, Rpc::Write { files }, SHORT_TIMEOUT).await.map(drop)
    }

    async fn run_pg_upgrade(&self, host: &dyn Host, bin_dir: &Path, old: &OldInstallation) -> Result<(), EngineError> {
        self.check_version(host, true).await?;
        let (data, run) = (self.config.data_dir.display().to_string(), self.config.run_dir.display().to_string());
        let superuser = format!("--username={}", old.lineage.superuser);
        let mut args = vec!["-D".to_owned(), data.clone(), superuser.clone(), "--auth=trust".to_owned(), "--no-sync".to_owned()];
        // `--no-data-checksums` exists only from version 18, the first to enable checksums by default.
        let is_supported = |arg: &&String| self.major() >= 18 || *arg != "--no-data-checksums";
        args.extend(old.lineage.initdb.iter().filter(is_supported).cloned());
        run_tool(host, ACTION, Tool::Initdb, args, Vec::new(), Vec::new(), LONG_TIMEOUT).await?;
        let mut args = vec![
            format!("--old-datadir={}", old.data_dir.display()),
            format!("--new-datadir={data}"),
            format!("--old-bindir={}", old.programs.display()),
            format!("--new-bindir={}", bin_dir.display()),
            format!("--socketdir={run}"),
            format!("--jobs={}", std::thread::available_parallelism().map_or(1, usize::from)),
            superuser,
            "--link".to_owned(),
            "--no-sync".to_owned(),
        ];
        // Pass on `shared_preload_libraries`, because some extensions' functions work only if their library is preloaded.
        let mut libraries = self.config.server_settings.iter().filter(|(name, _)| name == "shared_preload_libraries");
        if let Some((_, libraries)) = libraries.next_back() {
            let quoted = libraries.replace('\'', "");
            args.extend(
                ["--old-options", "--new-options"].map(|option| format!("{option}=-c shared_preload_libraries='{quoted}'")),
            );
        }
        args.extend(["--old-options", "--new-options"].map(|option| format!("{option}={ISOLATION_OPTIONS}")));
        let env = vec![("PGOPTIONS".to_owned(), format!("{TOOL_OPTIONS} -c idle_session_timeout=0"))];
        run_tool(host, ACTION, Tool::PgUpgrade, args, env, Vec::new(), LONG_TIMEOUT).await.map(drop)
    }

    async fn finish_upgrade(&self, deadline: Duration) -> Result<(), EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        self.run_in_each_database(Call::new(ACTION, deadline), user_code::UNBLOCK_FUNCTIONS_SQL).await?;
        self.reindex_collated(Call::new("reindex for the new collation", deadline)).await?;
        // Gather minimal statistics: `pg_upgrade` keeps none before version 18, and without them the first queries scan whole
        // tables.
        self.run_in_each_database(Call::new("gather statistics", deadline), "SET default_statistics_target = 1; ANALYZE").await
    }

    async fn restore_carried(&self, profile: &UpgradeProfile, deadline: Duration) -> Result<(), EngineError> {
        for group in profile.carried.chunk_by(|one, other| one.0 == other.0) {
            let target =
                self.control.target().clone().in_database(&group[0].0).with_setting("session_replication_role", "replica");
            let batch: Vec<&str> = group.iter().map(|(_, statement)| statement.as_str()).collect();
            target.connect(Call::new("restore the subscriptions", deadline)).await?.run(&batch.join("; ")).await?;
        }
        Ok(())
    }
}

impl Postgres {
    async fn block_user_code(&self, call: Call) -> Result<(), EngineError> {
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database);
            user_code::block_user_functions(&mut target.connect(call).await?)
                .await
                .map_err(|error| error.with_object(format!("database {database}")))?;
        }
        Ok(())
    }

    /// The statements that restore each database's subscriptions after the upgrade. Also drops invalid databases, which
    /// `pg_upgrade` refuses and nobody can read.
    async fn subscription_statements(&self, call: Call) -> Result<Vec<(String, String)>, EngineError> {
        let mut session = self.control.lock(call).await?;
        for row in session.rows("SELECT datname FROM pg_database WHERE datconnlimit = -2").await? {
            session.run(&format!("DROP DATABASE {}", identifier(row.text("datname")))).await?;
        }
        let mut carried = Vec::new();
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database);
            let statements = subscriptions::restore_statements(&mut target.connect(call).await?).await?;
            carried.extend(statements.into_iter().map(|statement| (database.clone(), statement)));
        }
        Ok(carried)
    }

    /// Rebuilds text indexes. Under a different collation version they may miss rows, and unique ones may accept duplicates.
    async fn reindex_collated(&self, call: Call) -> Result<(), EngineError> {
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database).with_setting("statement_timeout", "0");
            let mut session = target.connect(call).await?;
            let has_changed = session.row(COLLATION_CHANGED).await?.flag("otherwise");
            for index in session.rows(COLLATED_INDEXES).await? {
                if has_changed || index.flag("own") {
                    session.run(&format!("REINDEX INDEX {}", index.text("name"))).await?;
                }
            }
            if has_changed {
                session.run(&format!("ALTER DATABASE {} REFRESH COLLATION VERSION", identifier(&database))).await?;
            }
        }
        Ok(())
    }

    async fn run_in_each_database(&self, call: Call, sql: &str) -> Result<(), EngineError> {
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database).with_setting("statement_timeout", "0");
            target.connect(call).await?.run(sql).await?;
        }
        Ok(())
    }
}
