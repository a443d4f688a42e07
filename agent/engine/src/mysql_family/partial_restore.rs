//! Partial restore for MySQL and MariaDB ([`crate::partial_restore`]).
//!
//! ```text
//!   temporary server ── copy, compare ──► database regent_restore ── RENAME TABLE ──► target ◄── routines, views, triggers, events
//! ```

mod cleanup_list;
mod dump;
mod plan;
mod primary;
mod unfinished;

use async_trait::async_trait;
use cleanup_list::CleanupList;
use plan::Plan;
use primary::Primary;
pub(crate) use primary::{LOADER, quote_grantee};
use regent_core::EngineKind;

use super::copy::{Program, ProgramKind, Sink, Source, Storage, qualified_name, query_first_column, statement_call};
use super::session::{Target, identifier, literal};
use super::task_account::{READ_GRANTS, TaskAccount, VIEW_CREATOR};
use super::{copy, events};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::partial_restore::{Destination, Part, PartialRestore, Report, STAGING, Script, not_found};

const ACTION: &str = "restore";
const ENABLE_WRITES: &str = "SET GLOBAL read_only = OFF, GLOBAL max_allowed_packet = 1073741824";
/// The account that reads definitions and rows from the temporary server.
const READER_ACCOUNT: TaskAccount<'_> = TaskAccount("regent_read", "127.0.0.1");
/// The account that inserts the rows into a MySQL primary. The agent's account creates the tables and other objects there.
const MYSQL_LOADER: TaskAccount<'_> = TaskAccount("regent_load", "127.0.0.1");
const LOADER_GRANTS: [&str; 2] =
    ["SELECT, INSERT ON regent_restore.*", "SERVICE_CONNECTION_ADMIN, SESSION_VARIABLES_ADMIN ON *.*"];

pub(crate) struct Restorer {
    kind: EngineKind,
    local: Target,
    created: CleanupList,
}

pub(crate) fn admin_target(kind: EngineKind, config: &Config) -> Target {
    let target = Target::new("127.0.0.1", config.admin_port, "regent", &config.admin_password);
    if kind == EngineKind::Mariadb { target.without_tls() } else { target }
}

#[async_trait]
impl PartialRestore for Restorer {
    async fn check_target_absent(&self, part: &Part, into: &str) -> Result<(), EngineError> {
        Primary::connect(self.kind, &self.local).await?.check_name(part, into).await.map(drop)
    }

    async fn prepare_source(&self, part: &Part) -> Result<u64, EngineError> {
        let mut session = self.local.connect(&statement_call()).await?;
        session.run(&statement_call(), ENABLE_WRITES).await?;
        let databases = query_first_column(&mut session, "SHOW DATABASES").await?;
        if !databases.contains(&part.database) {
            return Err(not_found(ACTION, &Part { table: None, ..part.clone() }, &databases));
        }
        let mut from = format!("FROM information_schema.TABLES WHERE TABLE_SCHEMA = {}", literal(&part.database));
        if let Some(table) = &part.table {
            let tables = query_first_column(&mut session, &format!("SELECT TABLE_NAME {from} ORDER BY 1")).await?;
            if !tables.contains(table) {
                return Err(not_found(ACTION, part, &tables));
            }
            from += &format!(" AND TABLE_NAME = {}", literal(table));
        }
        Ok(query_first_column(&mut session, &format!("SELECT SUM(DATA_LENGTH + INDEX_LENGTH) {from}"))
            .await?
            .concat()
            .parse()
            .unwrap_or(0))
    }

    async fn restore(
        &self,
        _host: &dyn Host,
        part: &Part,
        into: &str,
        to: Destination<'_>,
        hold_events: bool,
    ) -> Result<Report, EngineError> {
        let mut source = self.connect_source().await?;
        // Events are restored only with a whole database under its original name.
        let notes = match part.table.is_none() && into == part.database {
            true => {
                events::review_database(
                    &mut self.local.clone().unlogged().connect(&statement_call()).await?,
                    &statement_call(),
                    into,
                    hold_events,
                )
                .await?
            }
            false => Vec::new(),
        };
        source.begin_snapshot(&statement_call()).await?;
        let mut plan = Plan::read(&mut source, part, into).await?;
        match to {
            Destination::File(script) => self.trial_load(&mut source, &mut plan, Some(script)).await?,
            Destination::Primary(to) => {
                let mut primary = Primary::connect(self.kind, &admin_target(self.kind, to.config)).await?;
                let is_unfinished = primary.check_name(part, into).await?;
                if !is_unfinished {
                    primary.check_dependents(&mut plan).await?;
                }
                match to.dry_run {
                    true => self.trial_load(&mut source, &mut plan, None).await?,
                    false if is_unfinished => plan = self.resume(plan, primary, to.config).await?,
                    false => plan = self.load_into_primary(&mut source, plan, primary, to.config).await?,
                }
            }
        }
        plan.report.notes.extend(notes);
        Ok(plan.report)
    }

    async fn dump(&self, _host: &dyn Host, script: Script<'_>) -> Result<Report, EngineError> {
        self.local.connect(&statement_call()).await?.run(&statement_call(), ENABLE_WRITES).await?;
        let mut source = self.connect_source().await?;
        source.begin_snapshot(&statement_call()).await?;
        dump::write(self.kind, &mut source, &mut Sink::connect(&self.local.clone().unlogged(), Some(script)).await?).await
    }

    async fn clean_up(&self, primary: &Config) -> Result<(), EngineError> {
        let created = self.created.take().await;
        let admin = admin_target(self.kind, primary);
        let cleaned = Primary::connect(self.kind, &admin).await?.clean_up(&created).await;
        // These accounts are not replicated, so they are also removed from a primary that was demoted meanwhile.
        cleaned.and(if self.kind == EngineKind::Mysql { MYSQL_LOADER } else { VIEW_CREATOR }.remove(&admin).await)
    }
}

impl Restorer {
    pub(crate) fn new(kind: EngineKind, config: &Config) -> Self {
        Self { kind, local: admin_target(kind, config), created: CleanupList::default() }
    }

    async fn connect_source(&self) -> Result<Source, EngineError> {
        // The reader needs `CONNECTION_ADMIN`, because the temporary server is closed to ordinary clients.
        Source::connect(
            &READER_ACCOUNT.create(self.kind, &self.local, &[READ_GRANTS, "USAGE /*!80000 , CONNECTION_ADMIN */ ON *.*"]).await?,
        )
        .await
    }

    /// Loads the tables into a staging database on the temporary server, to verify that the generated SQL reproduces the rows.
    async fn trial_load(&self, source: &mut Source, plan: &mut Plan, script: Option<Script<'_>>) -> Result<(), EngineError> {
        // When the script restores one table under its original name, leave out the sequences that the table uses. They still
        // exist after the table is dropped, and the script must not reset them to older values.
        let omits_sequences = script.is_some() && !plan.is_renamed() && plan.part.table.is_some() && plan.report.tables > 0;
        if omits_sequences {
            plan.report.shared.append(&mut plan.report.also_restored);
        }
        let mut sink = Sink::connect(&self.local.clone().unlogged(), script).await?;
        sink.session.run(&statement_call(), &plan.create_staging_sql()).await?;
        sink.use_database(STAGING).await?;
        for table in &plan.tables {
            if omits_sequences && table.storage == Storage::Sequence {
                sink.session.run(&statement_call(), &table.create.to_string()).await?;
                continue;
            }
            if plan.part.table.is_none() {
                sink.append_to_script(&format!("DROP TABLE IF EXISTS {}", identifier(&table.name))).await?;
            }
            plan.report.rows += source.copy_table(table, &mut sink).await?;
        }
        for program in &plan.programs {
            sink.append_to_script(&program.script()).await?;
        }
        Ok(())
    }

    async fn load_into_primary(
        &self,
        source: &mut Source,
        mut plan: Plan,
        mut primary: Primary,
        config: &Config,
    ) -> Result<Plan, EngineError> {
        let login = primary.prepare_loader(config, &plan.target_database).await?;
        let mut sink = Sink::connect(&login, None).await?;
        self.created.run_ddl(&login, plan.create_staging_sql(), |_| ()).await?;
        let mut rows = match self.kind {
            EngineKind::Mysql => Sink::connect(&MYSQL_LOADER.create(self.kind, &login, &LOADER_GRANTS).await?, None).await?,
            _ => Sink::connect(&login, None).await?,
        };
        rows.use_database(STAGING).await?;
        plan.bind_to_target();
        let (existing, mut renames) = (copy::tables(&mut sink.session, &plan.target_database).await?, Vec::new());
        for table in &plan.tables {
            let name = qualified_name(&plan.target_database, &table.name);
            if table.storage != Storage::Sequence {
                sink.use_database(STAGING).await?;
                copy::create_table(table, &mut sink).await?;
                plan.report.rows += source.copy_rows(table, &mut rows).await?;
                renames.push(format!("{} TO {name}", qualified_name(STAGING, &table.name)));
            } else if !existing.contains(&table.name) {
                // Create sequences directly in the target database, because renaming one would not update the column defaults
                // that use it.
                self.created.use_target_database(&login, &mut sink, &plan).await?;
                let create = format!("USE {}; {}", identifier(&plan.target_database), table.create);
                self.created.run_ddl(&login, create, |created| created.tables.push(name)).await?;
                source.copy_rows(table, &mut sink).await?;
            }
        }
        self.created.use_target_database(&login, &mut sink, &plan).await?;
        renames.push(unfinished::prepare_marker(&mut sink.session, &plan).await?);
        // The rename cannot be undone, so a cancellation must not leave the tables without their triggers and views.
        self.created
            .without_cancellation(|mut list| async move {
                sink.session.run(&statement_call(), &format!("RENAME TABLE {}", renames.join(", "))).await?;
                // Clients may write to the tables from now on, so the cleanup must keep them.
                let is_new_database = std::mem::take(&mut *list).database.is_some();
                finish_and_unmark(plan, sink, primary, is_new_database).await
            })
            .await
    }

    /// Creates what a restore that was killed after its rename has not.
    async fn resume(&self, mut plan: Plan, mut primary: Primary, config: &Config) -> Result<Plan, EngineError> {
        let sink = Sink::connect(&primary.prepare_loader(config, &plan.target_database).await?, None).await?;
        plan.bind_to_target();
        let existing = Program::read_all(&mut primary.connect_for_views(&plan).await?.session, &plan.target_database).await?;
        plan.programs.retain(|program| !existing.iter().any(|other| other.is_same_object(program)));
        plan.report.notes.push("an interrupted restore has loaded the tables, so they were kept and completed".to_owned());
        let is_new_database = plan.part.table.is_none();
        self.created.without_cancellation(|_| finish_and_unmark(plan, sink, primary, is_new_database)).await
    }
}

/// The marker stays only if the server is lost or no longer the primary. A repetition would meet any other error again.
async fn finish_and_unmark(
    mut plan: Plan,
    mut sink: Sink<'_>,
    mut primary: Primary,
    is_new_database: bool,
) -> Result<Plan, EngineError> {
    let finished = finish_restore(&mut plan, &mut sink, &mut primary, is_new_database).await;
    match primary.run_if_primary(&unfinished::drop_marker_sql()).await {
        Ok(()) => finished.map_err(|error| error.with_object("the tables are restored and verified, but a later step failed"))?,
        Err(error) => return Err(error.with_object("the tables are restored and verified: repeat the command to complete them")),
    }
    Ok(plan)
}

/// Creates the stored programs, views and grants, which refer to the tables by their final names.
async fn finish_restore(
    plan: &mut Plan,
    sink: &mut Sink<'_>,
    primary: &mut Primary,
    is_new_database: bool,
) -> Result<(), EngineError> {
    // A view comes last, because its definer must be allowed to call its functions.
    let views = plan.programs.extract_if(.., |program| program.kind == ProgramKind::View).collect();
    let others = create_programs(plan, sink, primary).await;
    if plan.is_renamed() && others.is_ok() {
        for table in &plan.tables {
            primary.copy_read_grants(table, &plan.target_database).await?;
        }
        if is_new_database {
            primary.copy_grants(&plan.part.database, &plan.target_database).await?;
        }
    }
    plan.programs = views;
    if plan.programs.is_empty() {
        return others;
    }
    others.and(create_programs(plan, &mut primary.connect_for_views(plan).await?, primary).await)
}

async fn create_programs(plan: &mut Plan, sink: &mut Sink<'_>, primary: &mut Primary) -> Result<(), EngineError> {
    let (mut failed, mut refused) = (Vec::new(), primary.create_privileged(&mut plan.programs).await?);
    refused.extend(Program::create_all(std::mem::take(&mut plan.programs), sink).await?);
    for (program, reason) in refused {
        // In a whole-database restore, report a view that the server refuses as left out instead of failing, because its base
        // tables may no longer exist.
        let is_optional = program.kind == ProgramKind::View && plan.part.table.is_none() && reason.fault != Fault::ReadOnly;
        if is_optional { &mut plan.report.left_out } else { &mut failed }.push(reason.with_object(program).detail);
    }
    if failed.is_empty() { Ok(()) } else { Err(EngineError::new(ACTION, Fault::Server, failed.join("; "))) }
}
