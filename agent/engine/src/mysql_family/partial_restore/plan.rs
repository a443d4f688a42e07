//! Which objects a partial restore copies, and which it leaves out.

use crate::error::{EngineError, Fault};
use crate::mysql_family::copy::{Program, ProgramKind, Source, Storage, Table};
use crate::mysql_family::{copy, tokens};
use crate::partial_restore::{Part, Report, STAGING};

pub(super) struct Plan {
    /// The database or table to restore.
    pub(super) part: Part,
    pub(super) target_database: String,
    /// The options of `CREATE DATABASE`.
    pub(super) database_options: String,
    /// The sequences, then the tables.
    pub(super) tables: Vec<Table>,
    pub(super) programs: Vec<Program>,
    /// In a single-table restore, the views that read that table.
    pub(super) dependent_views: Vec<Program>,
    pub(super) report: Report,
}

impl Plan {
    pub(super) async fn read(source: &mut Source, part: &Part, into: &str) -> Result<Self, EngineError> {
        let database_options = source.database_options(&part.database).await?;
        let (tables, programs, dependent_views, report) = Default::default();
        let mut plan = Self {
            part: part.clone(),
            target_database: into.to_owned(),
            database_options,
            tables,
            programs,
            dependent_views,
            report,
        };
        let mut sequences = Vec::new();
        for name in copy::tables(&mut source.catalog_session, &part.database).await? {
            if part.table.as_ref().is_none_or(|table| *table == name) {
                sequences.extend(plan.add_table(Table::read(&mut source.catalog_session, &part.database, &name).await?));
            }
        }
        for name in sequences {
            if plan.tables.iter().all(|table| table.name != name) {
                plan.tables.insert(0, Table::read(&mut source.catalog_session, &part.database, &name).await?);
                plan.report.also_restored.push(format!("sequence {name}"));
            }
        }
        let programs = Program::read_all(&mut source.catalog_session, &part.database).await?;
        let columns = plan.ambiguous_columns(&programs);
        programs.into_iter().for_each(|program| plan.add_program(program, &columns));
        if part.table.is_some() && plan.tables.is_empty() && plan.programs.is_empty() {
            return Err(EngineError::new(
                super::ACTION,
                Fault::Refused,
                format!("cannot copy {}", plan.report.left_out.join("; ")),
            ));
        }
        plan.order_views();
        Ok(plan)
    }

    /// Whether the target database differs from the original.
    pub(super) fn is_renamed(&self) -> bool {
        self.target_database != self.part.database
    }

    pub(super) fn create_staging_sql(&self) -> String {
        format!("DROP DATABASE IF EXISTS {STAGING}; CREATE DATABASE {STAGING}{}", self.database_options)
    }

    /// Adds a table to the plan. Returns the same-database sequences that it uses, and removes their qualifier from its definition.
    fn add_table(&mut self, mut table: Table) -> Vec<String> {
        let (is_copy, Report { left_out, shared, .. }) = (self.is_renamed(), &mut self.report);
        match table.storage {
            Storage::External if is_copy => {
                left_out.push(format!("{table}: its engine would write to the same rows as the original"));
                return Vec::new();
            }
            Storage::Memory => left_out.push(format!("the rows of {table}: no backup has those of a MEMORY table")),
            _ => {}
        }
        let removed =
            table.create.edit_foreign_keys(|parent| !is_copy || (self.part.table.is_none() && parent.database.is_none()));
        left_out.extend(removed.iter().map(|key| format!("foreign key {key} of {table}: it would bind the copy to live data")));
        let mut sequences = Vec::new();
        table.create.edit_sequences(|sequence| {
            sequence.database.take_if(|database| *database == self.part.database);
            match &sequence.database {
                Some(other) => shared.push(format!("sequence {other}.{}", sequence.name)),
                None => sequences.push(sequence.name.clone()),
            }
        });
        self.report.tables += usize::from(table.storage != Storage::Sequence);
        self.tables.push(table);
        sequences
    }

    /// The column names of the table that has the same name as its database, if there is one. With a table `shop` in database
    /// `shop`, `shop.id` is a column and must not count as a reference to the database. Omits columns that are named like a table
    /// or stored program.
    fn ambiguous_columns(&self, programs: &[Program]) -> Vec<String> {
        let objects = self.tables.iter().map(|table| &table.name).chain(programs.iter().map(|program| &program.name));
        let objects: Vec<String> = objects.map(|name| name.to_lowercase()).collect();
        let is_object = |column: &String| objects.iter().any(|name| name == column || tokens::split(name)[0] == column);
        let columns = self
            .tables
            .iter()
            .filter(|table| table.name.eq_ignore_ascii_case(&table.database))
            .flat_map(|table| &table.columns.all);
        columns.map(|column| column.name.to_lowercase()).filter(|column| !is_object(column)).collect()
    }

    fn add_program(&mut self, mut program: Program, ambiguous_columns: &[String]) {
        if let Some(table) = &self.part.table {
            // Restoring one table must not change the database's collation.
            program.collations = None;
            match program.kind {
                ProgramKind::Trigger if program.table == *table => {}
                ProgramKind::View if program.name == *table && self.is_renamed() => {
                    return self.report.left_out.push(format!("{program} without its tables: restore the whole database"));
                }
                ProgramKind::View if program.name == *table => {}
                ProgramKind::View if program.references_name(table) && !self.is_renamed() => {
                    return self.dependent_views.push(program);
                }
                _ => return,
            }
        }
        if self.is_renamed() && matches!(program.kind, ProgramKind::Trigger | ProgramKind::Event) {
            self.report.left_out.push(format!("{program}: it could write to live data"));
        } else if self.is_renamed() && program.references_own_database(ambiguous_columns) {
            self.report.left_out.push(format!("{program}: its text has \"{}.\", which may reach the original", program.database));
        } else {
            program.enable_replicated_event();
            self.programs.push(program);
        }
    }

    /// Puts each view after those that it reads, because a dump file is loaded in one pass.
    fn order_views(&mut self) {
        let mut views: Vec<Program> = self.programs.extract_if(.., |program| program.kind == ProgramKind::View).collect();
        while !views.is_empty() {
            let is_ready =
                |view: &Program| views.iter().all(|other| other.name == view.name || !view.references_name(&other.name));
            let next = views.iter().position(is_ready).unwrap_or(0);
            self.programs.push(views.remove(next));
        }
    }

    /// Qualifies references to sequences and unrestored tables with the target database, so that they do not resolve to the
    /// staging one.
    pub(super) fn bind_to_target(&mut self) {
        let staged: Vec<String> = self.tables.iter().map(|table| table.name.clone()).collect();
        for table in &mut self.tables {
            table.create.edit_sequences(|sequence| _ = sequence.database.get_or_insert_with(|| self.target_database.clone()));
            table.create.edit_foreign_keys(|parent| {
                if !staged.contains(&parent.name) {
                    parent.database.get_or_insert_with(|| self.target_database.clone());
                }
                true
            });
        }
        self.programs.iter_mut().for_each(|program| program.database.clone_from(&self.target_database));
    }
}
