//! Runs `pg_upgrade` on a disposable copy of the data, so it can link files instead of copying them again.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{Ask, Tool};

use super::directory::{ask, run_tool};
use super::session::{Call, TOOL_OPTIONS, identifier};
use super::{Postgres, hba, settings, subscriptions, user_code};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::major_upgrade::{Ancestor, Lineage, MajorUpgrade};
use crate::traits::*;
use crate::types::SyncRule;

const DOING: &str = "upgrade the data";
/// Small requests.
const SHORT: Duration = Duration::from_secs(60);
/// Linking and dumping definitions takes minutes; with very many tables, longer.
const LONG: Duration = Duration::from_secs(24 * 3600);

/// For the servers that `pg_upgrade` starts. Before version 17 they would consume the live cluster's subscriptions.
const QUIET: &str = "-c archive_mode=off -c max_logical_replication_workers=0 -c cron.launch_active_jobs=off \
    -c dynamic_shared_memory_type=mmap -c logging_collector=off";

/// Columns have other names before version 17, and before 16 there are no rules of ICU.
const LINEAGE: &str = "\
    SELECT (SELECT rolname FROM pg_roles WHERE oid = 10)::text AS superuser, pg_encoding_to_char(encoding)::text AS encoding, \
    datcollate::text AS collate, datctype::text AS ctype, datlocprovider::text AS provider, \
    coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale') AS locale, to_jsonb(d) ->> 'daticurules' AS rules, \
    current_setting('data_checksums') AS checksums, \
    (SELECT (setting::bigint >> 20)::text FROM pg_settings WHERE name = 'wal_segment_size') AS segment, \
    (SELECT count(*) FROM pg_tablespace WHERE oid > 16383)::text AS spaces FROM pg_database d WHERE datname = 'template0'";

/// Version 17.12 notes an option at each column that no other version knows, and `pg_upgrade` would ask the next one for it.
const FOREIGN_OPTIONS: &str = "\
    UPDATE pg_attribute SET attoptions = nullif(ARRAY(SELECT o FROM unnest(attoptions) o WHERE o NOT LIKE 'pg\\_attver=%'), '{}') \
    WHERE attoptions::text LIKE '%pg\\_attver=%'";

/// Whether this system's libraries sort the texts of a database otherwise than those by which its indexes were made.
const SORTS: &str = "\
    SELECT coalesce(datcollversion <> pg_database_collation_actual_version(oid), false)::text AS otherwise \
    FROM pg_database WHERE datname = current_database()";

/// The indexes for which that counts, and whether one sorts otherwise than its database: by which libraries such an index was made nobody
/// knows any more, for `initdb` has noted the new ones. What sorts by bytes has no version.
const SORTED: &str = "\
    SELECT format('%I.%I', n.nspname, c.relname) AS name, bool_or(k.collprovider <> 'd')::text AS own \
    FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
    JOIN pg_collation k ON k.oid = ANY (i.indcollation) WHERE c.relkind = 'i' \
    AND (k.collprovider = 'd' OR (k.collprovider IN ('c', 'i') AND pg_collation_actual_version(k.oid) IS NOT NULL)) GROUP BY 1";

#[async_trait]
impl MajorUpgrade for Postgres {
    async fn part(&self, deadline: Duration) -> Result<Lineage, EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        self.in_each_database(Call::new(DOING, deadline), FOREIGN_OPTIONS).await?;
        self.block_user_code(Call::new(DOING, deadline)).await?;
        let carried = self.carried(Call::new(DOING, deadline)).await?;
        let mut session = self.control.lock(Call::new(DOING, deadline)).await?;
        // The tool refuses data with slots, and nobody reads from these.
        session.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active").await?;
        let row = session.row(LINEAGE).await?;
        if row.text("spaces") != "0" {
            return Err(session
                .call()
                .error(Fault::Refused, "there are tablespaces, which the copy would share with the old data: dump and load it"));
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
        Ok(Lineage { superuser: row.text("superuser").to_owned(), initdb, carried })
    }

    async fn unlock(&self, host: &dyn Host) -> Result<(), EngineError> {
        // Nobody but the tool reaches it: its socket is in a directory of the tool's own.
        let files = vec![settings::file(hba::HBA_FILE, "local all all trust\n".to_owned())];
        ask(host, Ask::Write { files }, SHORT).await.map(drop)
    }

    async fn inherit(&self, host: &dyn Host, programs: &Path, old: &Ancestor) -> Result<(), EngineError> {
        self.look_at_programs(host, true).await?;
        let (data, run) = (self.config.data_dir.display().to_string(), self.config.run_dir.display().to_string());
        let superuser = format!("--username={}", old.lineage.superuser);
        let mut args = vec!["-D".to_owned(), data.clone(), superuser.clone(), "--auth=trust".to_owned(), "--no-sync".to_owned()];
        // Version 18 is the first that could make data without checksums where nobody says so, and knows the word for it.
        let is_known = |arg: &&String| self.major() >= 18 || *arg != "--no-data-checksums";
        args.extend(old.lineage.initdb.iter().filter(is_known).cloned());
        run_tool(host, DOING, Tool::Initdb, args, Vec::new(), Vec::new(), LONG).await?;
        let mut args = vec![
            format!("--old-datadir={}", old.data_dir.display()),
            format!("--new-datadir={data}"),
            format!("--old-bindir={}", old.programs.display()),
            format!("--new-bindir={}", programs.display()),
            format!("--socketdir={run}"),
            format!("--jobs={}", std::thread::available_parallelism().map_or(1, usize::from)),
            superuser,
            "--link".to_owned(),
            "--no-sync".to_owned(),
        ];
        // Functions of some extensions work in a server only that has loaded their library.
        let mut libraries = self.config.server_settings.iter().filter(|(name, _)| name == "shared_preload_libraries");
        if let Some((_, libraries)) = libraries.next_back() {
            let quoted = libraries.replace('\'', "");
            args.extend(
                ["--old-options", "--new-options"].map(|option| format!("{option}=-c shared_preload_libraries='{quoted}'")),
            );
        }
        args.extend(["--old-options", "--new-options"].map(|option| format!("{option}={QUIET}")));
        let env = vec![("PGOPTIONS".to_owned(), format!("{TOOL_OPTIONS} -c idle_session_timeout=0"))];
        run_tool(host, DOING, Tool::PgUpgrade, args, env, Vec::new(), LONG).await.map(drop)
    }

    async fn look_around(&self, deadline: Duration) -> Result<(), EngineError> {
        self.promote(&SyncRule::none(), deadline).await?;
        self.in_each_database(Call::new(DOING, deadline), user_code::UNBLOCK).await?;
        self.sort_anew(Call::new("reindex for the new collation", deadline)).await?;
        // Before version 18 none come along, and without any the first queries read whole tables.
        self.in_each_database(Call::new("gather statistics", deadline), "SET default_statistics_target = 1; ANALYZE").await
    }

    async fn restore_carried(&self, lineage: &Lineage, deadline: Duration) -> Result<(), EngineError> {
        for same in lineage.carried.chunk_by(|one, other| one.0 == other.0) {
            let target = self.control.target().clone().in_database(&same[0].0).with("session_replication_role", "replica");
            let batch: Vec<&str> = same.iter().map(|(_, statement)| statement.as_str()).collect();
            target.connect(Call::new("restore the subscriptions", deadline)).await?.run(&batch.join("; ")).await?;
        }
        Ok(())
    }
}

impl Postgres {
    async fn block_user_code(&self, call: Call) -> Result<(), EngineError> {
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database);
            user_code::block(&mut target.connect(call).await?)
                .await
                .map_err(|error| error.about(format!("database {database}")))?;
        }
        Ok(())
    }

    /// See [`Lineage::carried`]. Also drops invalid databases, which `pg_upgrade` refuses and nobody can read.
    async fn carried(&self, call: Call) -> Result<Vec<(String, String)>, EngineError> {
        let mut session = self.control.lock(call).await?;
        for row in session.rows("SELECT datname FROM pg_database WHERE datconnlimit = -2").await? {
            session.run(&format!("DROP DATABASE {}", identifier(row.text("datname")))).await?;
        }
        let mut carried = Vec::new();
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database);
            let statements = subscriptions::statements(&mut target.connect(call).await?).await?;
            carried.extend(statements.into_iter().map(|statement| (database.clone(), statement)));
        }
        Ok(carried)
    }

    /// In another image indexes on texts may miss rows, and unique ones let doubles in.
    async fn sort_anew(&self, call: Call) -> Result<(), EngineError> {
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database).with("statement_timeout", "0");
            let mut session = target.connect(call).await?;
            let otherwise = session.row(SORTS).await?.flag("otherwise");
            for index in session.rows(SORTED).await? {
                if otherwise || index.flag("own") {
                    session.run(&format!("REINDEX INDEX {}", index.text("name"))).await?;
                }
            }
            if otherwise {
                session.run(&format!("ALTER DATABASE {} REFRESH COLLATION VERSION", identifier(&database))).await?;
            }
        }
        Ok(())
    }

    async fn in_each_database(&self, call: Call, sql: &str) -> Result<(), EngineError> {
        for database in self.databases(call).await? {
            let target = self.control.target().clone().in_database(&database).with("statement_timeout", "0");
            target.connect(call).await?.run(sql).await?;
        }
        Ok(())
    }
}
