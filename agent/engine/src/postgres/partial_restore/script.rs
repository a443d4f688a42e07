//! The SQL script of a partial restore: its steps, and the programs that write and load it.

use std::io::ErrorKind;
use std::path::PathBuf;

use regent_supervisor::protocol::{FileContent, Job, Rpc, Tool};
use regent_sys::fs::{OpenOptions, open_fifo};
use tokio::net::unix::pipe;

use super::load::TableLoad;
use super::{ACTION, LONG_TIMEOUT, SHORT_TIMEOUT, query_names};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::partial_restore::{FIFO, Primary, Report, Script};
use crate::postgres::as_owner::{Archive, Ids};
use crate::postgres::compare;
use crate::postgres::compare::{Relation, assert_empty_sql, exact_output_sql};
use crate::postgres::directory::run_job;
use crate::postgres::session::{Call, SessionGuard, Target, ToolLogin, literal};

const BUFFER_SIZE: usize = 256 << 10;

/// What a `pg_dump` archive holds.
#[derive(Clone, Copy)]
pub(super) enum Contents {
    Schema,
    SchemaAndRows,
}

pub(super) struct Plan {
    /// The database's name on the temporary server.
    pub(super) database: String,
    /// The options for every run of `pg_dump`.
    pub(super) dump_options: Vec<String>,
    pub(super) steps: Vec<Step>,
    /// The digest of each relation in the backup.
    pub(super) digests: Vec<(Relation, String)>,
    pub(super) load: Load,
    pub(super) report: Report,
}

/// How the database or table is loaded into the primary.
pub(super) enum Load {
    /// `psql` runs the plan's SQL script with the privileges of the table's owner.
    Table(TableLoad),
    /// A `pg_dump` archive is restored into a staging database, which `rename_sql` then gives its final name.
    Database { rename_sql: String },
}

pub(super) enum Step {
    Sql(String),
    /// The output of `pg_dump` with these arguments.
    Dump(Vec<String>),
    /// The definitions of objects that `pg_dump` cannot select by name.
    Definitions(Ids),
}

impl Plan {
    pub(super) fn new(database: &str, load: Load) -> Self {
        let dump_options =
            ["--no-password", "--no-publications", "--no-subscriptions", "--strict-names"].map(str::to_owned).to_vec();
        Self {
            database: database.to_owned(),
            dump_options,
            steps: Vec::new(),
            digests: Vec::new(),
            load,
            report: Report::default(),
        }
    }

    /// Adds a check that the relations which meet `condition` have the same rows as in `session`.
    pub(super) async fn add_row_check(
        &mut self,
        session: &mut SessionGuard<'_>,
        condition: &str,
        extra: Option<Relation>,
    ) -> Result<(), EngineError> {
        let mut sql = exact_output_sql();
        for relation in compare::relations(session, condition).await?.into_iter().chain(extra) {
            let Relation { name, digest_sql: query, .. } = &relation;
            let digest = relation.digest(session).await.map_err(|error| error.with_object(name))?;
            sql += &assert_empty_sql(&format!(
                "SELECT {} WHERE ({query}) <> {}",
                literal(&format!("the rows of {name}")),
                literal(&digest)
            ));
            if relation.is_table {
                self.report.tables += 1;
                self.report.rows += digest.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
            }
            self.digests.push((relation, digest));
        }
        self.steps.push(Step::Sql(sql));
        self.report.left_out.extend(query_names(session, &omitted_objects_sql(condition)).await?);
        Ok(())
    }

    /// Adds a check that the objects which meet `condition` have the same definitions as in `session`.
    pub(super) async fn add_definition_check(
        &mut self,
        session: &mut SessionGuard<'_>,
        condition: &str,
    ) -> Result<(), EngineError> {
        let rows = session.rows(&compare::definitions_sql(condition)).await?;
        let expected: Vec<String> =
            rows.iter().map(|row| format!("({}, {})", literal(row.text("name")), literal(row.text("digest")))).collect();
        if !expected.is_empty() {
            let lacking = format!(
                "SELECT column1 FROM (VALUES {} EXCEPT ({})) lacking",
                expected.join(", "),
                compare::definitions_sql("true")
            );
            self.steps.push(Step::Sql(exact_output_sql() + &assert_empty_sql(&lacking)));
        }
        Ok(())
    }

    pub(super) async fn write(&self, source: &mut Source<'_>, script: &mut Script<'_>) -> Result<(), EngineError> {
        for step in &self.steps {
            match step {
                Step::Sql(sql) => script.write(sql).await?,
                Step::Dump(args) => source.run(Tool::PgDump, [&self.dump_options[..], args].concat(), None, script).await?,
                Step::Definitions(ids) if ids.is_empty() => {}
                Step::Definitions(ids) => source.write_definitions(ids, script).await?,
            }
        }
        Ok(())
    }

    /// Runs the script with `psql` in a database of the primary.
    pub(super) async fn load(
        &self,
        source: &mut Source<'_>,
        primary: &Primary<'_>,
        (env, secret): ToolLogin,
    ) -> Result<(), EngineError> {
        let fifo = primary.loader_dir.join(FIFO);
        let mut pipe = open_fifo(&fifo, OpenOptions::new().read(true).write(true))
            .and_then(pipe::Sender::from_file)
            .map_err(|error| pipe_error(&error))?;
        let args = ["--no-password", "--no-psqlrc", "--quiet", "--output=/dev/null", "--set=ON_ERROR_STOP=1"].map(str::to_owned);
        let loaded = run_job(
            primary.loader,
            "load the copy",
            job(Tool::Psql, args.into(), (env, vec![secret]), [Some(fifo), None]),
            LONG_TIMEOUT,
        );
        let written = async {
            let mut script = Script(&mut pipe);
            self.write(source, &mut script).await?;
            // End with `\quit` instead of closing the pipe, so that `psql` never takes a truncated script for a complete one.
            script.write("\\quit\n").await
        };
        let result = tokio::try_join!(loaded, written);
        if result.is_err() {
            let _ended = primary.loader.call_supervisor(Rpc::CancelJob, SHORT_TIMEOUT).await;
        }
        result.map(drop)
    }
}

/// A query for what a dump omits from the relations that meet `condition`.
fn omitted_objects_sql(condition: &str) -> String {
    let kinds = [
        (
            "the contents of %s: no backup has those of an unlogged table or sequence",
            "relpersistence = 'u' AND relkind IN ('r', 'S')",
        ),
        ("index %s: it is invalid", "relkind = 'i' AND oid IN (SELECT indexrelid FROM pg_index WHERE NOT indisvalid)"),
        ("the column order of %s: inherited columns come first", &format!("oid IN ({})", compare::REORDERED_TABLES_SQL)),
    ];
    kinds
        .map(|(text, filter)| {
            format!("SELECT format('{text}', oid::regclass) AS name FROM pg_class WHERE {filter} AND {condition}")
        })
        .join(" UNION ALL ")
}

/// One database of the temporary server, with the server's client programs.
pub(super) struct Source<'a> {
    host: &'a dyn Host,
    config: &'a Config,
    login: ToolLogin,
    pub(super) session: SessionGuard<'a>,
}

impl<'a> Source<'a> {
    pub(super) async fn connect(host: &'a dyn Host, config: &'a Config, target: &'a Target) -> Result<Self, EngineError> {
        let mut session = target.connect(Call::new(ACTION, LONG_TIMEOUT)).await?;
        let login = target.for_tool(config.run_dir.join("part.pgpass"), &session.default_options().await?);
        Ok(Self { host, config, login, session })
    }

    /// Dumps the database to an archive in the temporary server's data directory.
    pub(super) async fn dump_to_archive(&mut self, options: &[String], contents: Contents) -> Result<Archive<'a>, EngineError> {
        let (name, option) = match contents {
            Contents::Schema => ("regent_schema.dump", "--schema-only"),
            Contents::SchemaAndRows => ("database.dump", "--compress=1"),
        };
        let file = self.config.data_dir.join(name).display().to_string();
        let args =
            [options, &["--no-password", "--no-sync", "--format=custom", option, "--file", &file].map(str::to_owned)].concat();
        let (env, secret) = self.login.clone();
        run_job(self.host, "dump the backup", job(Tool::PgDump, args, (env, vec![secret]), [None, None]), LONG_TIMEOUT).await?;
        let mut archive = Archive::open((self.host, &self.config.run_dir), &mut self.session, file, LONG_TIMEOUT).await?;
        // Pass `--no-tablespaces` on to `pg_restore`, because `pg_dump` ignores it for an archive.
        archive.options.extend(options.iter().find(|option| *option == "--no-tablespaces").cloned());
        Ok(archive)
    }

    async fn write_definitions(&mut self, ids: &Ids, script: &mut Script<'_>) -> Result<(), EngineError> {
        let archive = self.dump_to_archive(&[], Contents::Schema).await?;
        let list = archive.use_list_file(&archive.toc.select(ids));
        let args = ["--file=-", "--use-list", &list.path.to_string_lossy(), &archive.file].map(str::to_owned).into();
        self.run(Tool::PgRestore, args, Some(list), script).await
    }

    /// Appends a program's output to the script.
    async fn run(
        &mut self,
        tool: Tool,
        args: Vec<String>,
        input: Option<FileContent>,
        script: &mut Script<'_>,
    ) -> Result<(), EngineError> {
        let ((env, secret), fifo) = (self.login.clone(), self.config.run_dir.join(FIFO));
        // Open the pipe for writing too, so that it never reports EOF and only the job's exit ends the output.
        let pipe = open_fifo(&fifo, OpenOptions::new().read(true).write(true))
            .and_then(pipe::Receiver::from_file)
            .map_err(|error| pipe_error(&error))?;
        let job = job(tool, args, (env, input.into_iter().chain([secret]).collect()), [None, Some(fifo)]);
        let (mut ended, mut buffer) =
            (std::pin::pin!(run_job(self.host, "dump the backup", job, LONG_TIMEOUT)), vec![0; BUFFER_SIZE]);
        loop {
            tokio::select! {
                ended = &mut ended => break drop(ended?),
                ready = pipe.readable() => match ready.and_then(|()| pipe.try_read(&mut buffer)) {
                    Ok(read) => script.write(&buffer[..read]).await?,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(pipe_error(&error)),
                },
            }
        }
        // Read directly, because tokio's readiness may not show the last bytes yet.
        buffer.clear();
        match pipe.into_nonblocking_fd().and_then(|fd| std::io::Read::read_to_end(&mut std::fs::File::from(fd), &mut buffer)) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(pipe_error(&error)),
            _ => script.write(buffer).await,
        }
    }
}

type EnvAndFiles = (Vec<(String, String)>, Vec<FileContent>);

fn job(tool: Tool, args: Vec<String>, (env, secrets): EnvAndFiles, [stdin, stdout]: [Option<PathBuf>; 2]) -> Job {
    Job::Tool { tool, args, env, secrets, stdin, stdout, timeout_ms: LONG_TIMEOUT.as_secs() * 1000 }
}

fn pipe_error(error: &std::io::Error) -> EngineError {
    EngineError::new(ACTION, Fault::Tool, format!("cannot use the pipe: {error}"))
}
