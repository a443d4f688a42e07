//! The SQL script of a partial restore: its steps, and the programs that write and load it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;

use regent_supervisor::protocol::{Ask, FileContent, Job, Tool};
use regent_sys::fs::{OpenOptions, open_fifo};
use tokio::net::unix::pipe;

use super::dependencies::Ids;
use super::{DOING, LONG, SHORT, names, way};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::partial_restore::{FIFO, Primary, Report, Script};
use crate::postgres::compare;
use crate::postgres::compare::{Relation, assertion, exact_script};
use crate::postgres::directory::run_job;
use crate::postgres::session::{Lease, literal};

const BUFFER: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Plan {
    /// On the temporary server.
    pub(super) database: String,
    /// For every run of `pg_dump`.
    pub(super) options: Vec<String>,
    pub(super) steps: Vec<Step>,
    pub(super) report: Report,
}

pub(super) enum Step {
    Sql(String),
    /// The output of `pg_dump` with these arguments.
    Dump(Vec<String>),
    /// The definitions of objects that `pg_dump` cannot select by name.
    Definitions(Ids),
}

impl Plan {
    pub(super) fn of(database: &str) -> Self {
        let options = ["--no-password", "--no-publications", "--no-subscriptions", "--strict-names"].map(str::to_owned).to_vec();
        Self { database: database.to_owned(), options, ..Self::default() }
    }

    /// Adds a check that the relations which meet `condition` hold what they hold in `session`.
    pub(super) async fn check_rows(
        &mut self,
        session: &mut Lease<'_>,
        condition: &str,
        more: Option<Relation>,
    ) -> Result<(), EngineError> {
        let mut sql = exact_script();
        for Relation { name, is_table, query } in compare::relations(session, condition).await?.into_iter().chain(more) {
            let digest = session.row(&query).await.map_err(|error| error.about(&name))?.text("digest").to_owned();
            sql += &assertion(&format!(
                "SELECT {} WHERE ({query}) <> {}",
                literal(&format!("the rows of {name}")),
                literal(&digest)
            ));
            if is_table {
                self.report.tables += 1;
                self.report.rows += digest.split(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
            }
        }
        self.steps.push(Step::Sql(sql));
        self.report.left_out.extend(names(session, &not_dumped(condition)).await?);
        Ok(())
    }

    /// The same for definitions.
    pub(super) async fn check_definitions(&mut self, session: &mut Lease<'_>, condition: &str) -> Result<(), EngineError> {
        let rows = session.rows(&compare::definitions(condition)).await?;
        let expected: Vec<String> =
            rows.iter().map(|row| format!("({}, {})", literal(row.text("name")), literal(row.text("digest")))).collect();
        if !expected.is_empty() {
            let lacking =
                format!("SELECT column1 FROM (VALUES {} EXCEPT ({})) lacking", expected.join(", "), compare::definitions("true"));
            self.steps.push(Step::Sql(exact_script() + &assertion(&lacking)));
        }
        Ok(())
    }

    /// `host` and `config` are the temporary server's.
    pub(super) async fn write(&self, host: &dyn Host, config: &Config, script: &mut Script<'_>) -> Result<(), EngineError> {
        let tools = Tools { host, config, database: &self.database };
        for step in &self.steps {
            match step {
                Step::Sql(sql) => script.write(sql).await?,
                Step::Dump(args) => tools.run(Tool::PgDump, [&self.options[..], args].concat(), None, script).await?,
                Step::Definitions(ids) if ids.is_empty() => {}
                Step::Definitions(ids) => tools.definitions(ids, script).await?,
            }
        }
        Ok(())
    }

    /// Has `psql` run the script in a database of the primary.
    pub(super) async fn load(
        &self,
        host: &dyn Host,
        config: &Config,
        primary: &Primary<'_>,
        database: &str,
    ) -> Result<(), EngineError> {
        let fifo = primary.loader_dir.join(FIFO);
        let mut pipe = open_fifo(&fifo, OpenOptions::new().read(true).write(true))
            .and_then(pipe::Sender::from_file)
            .map_err(|error| broken(&error))?;
        let (mut env, secret) =
            way(&Config { run_dir: primary.loader_dir.to_owned(), ..primary.config.clone() }, "part.pgpass", database);
        for (_, options) in env.iter_mut().filter(|(name, _)| name == "PGOPTIONS") {
            // An event trigger of the user's would write outside the target.
            options.push_str(" -c session_replication_role=replica -c idle_in_transaction_session_timeout=0");
        }
        let args = ["--no-password", "--no-psqlrc", "--quiet", "--output=/dev/null", "--set=ON_ERROR_STOP=1"].map(str::to_owned);
        let loaded =
            run_job(primary.loader, "load the copy", job(Tool::Psql, args.into(), (env, vec![secret]), [Some(fifo), None]), LONG);
        let written = async {
            let mut script = Script(&mut pipe);
            self.write(host, config, &mut script).await?;
            // The pipe stays open, so a script that breaks off never looks complete.
            script.write("\\quit\n").await
        };
        let done = tokio::try_join!(loaded, written);
        if done.is_err() {
            let _ended = primary.loader.ask(Ask::CancelJob, SHORT).await;
        }
        done.map(drop)
    }
}

/// A query for what a dump lacks of the relations that meet `condition`.
fn not_dumped(condition: &str) -> String {
    let kinds = [
        (
            "the contents of %s: no backup has those of an unlogged table or sequence",
            "relpersistence = 'u' AND relkind IN ('r', 'S')",
        ),
        ("index %s: it is invalid", "relkind = 'i' AND oid IN (SELECT indexrelid FROM pg_index WHERE NOT indisvalid)"),
        ("the column order of %s: inherited columns come first", &format!("oid IN ({})", compare::REORDERED)),
    ];
    kinds
        .map(|(text, is)| format!("SELECT format('{text}', oid::regclass) AS name FROM pg_class WHERE {is} AND {condition}"))
        .join(" UNION ALL ")
}

/// The client programs of the temporary server.
struct Tools<'a> {
    host: &'a dyn Host,
    config: &'a Config,
    database: &'a str,
}

impl Tools<'_> {
    async fn definitions(&self, ids: &Ids, script: &mut Script<'_>) -> Result<(), EngineError> {
        let archive = self.config.data_dir.join("regent_schema.dump").display().to_string();
        let args = |all: &[&str]| all.iter().map(|arg| (*arg).to_owned()).collect();
        self.run(Tool::PgDump, args(&["--no-password", "--schema-only", "--format=custom", "--file", &archive]), None, script)
            .await?;
        let mut contents = Vec::new();
        self.run(Tool::PgRestore, args(&["--list", "--verbose", &archive]), None, &mut Script(&mut contents)).await?;
        let list =
            FileContent { path: self.config.run_dir.join("part.list"), text: select(&String::from_utf8_lossy(&contents), ids) };
        self.run(Tool::PgRestore, args(&["--file=-", "--use-list", &list.path.to_string_lossy(), &archive]), Some(list), script)
            .await
    }

    /// Appends a program's output to the script.
    async fn run(
        &self,
        tool: Tool,
        args: Vec<String>,
        input: Option<FileContent>,
        script: &mut Script<'_>,
    ) -> Result<(), EngineError> {
        let ((env, secret), fifo) = (way(self.config, "part.pgpass", self.database), self.config.run_dir.join(FIFO));
        // Open for writing too, so that only the end of the job means that all was written.
        let pipe = open_fifo(&fifo, OpenOptions::new().read(true).write(true))
            .and_then(pipe::Receiver::from_file)
            .map_err(|error| broken(&error))?;
        let job = job(tool, args, (env, input.into_iter().chain([secret]).collect()), [None, Some(fifo)]);
        let (mut ended, mut buffer) = (std::pin::pin!(run_job(self.host, "dump the backup", job, LONG)), vec![0; BUFFER]);
        loop {
            tokio::select! {
                ended = &mut ended => break drop(ended?),
                ready = pipe.readable() => match ready.and_then(|()| pipe.try_read(&mut buffer)) {
                    Ok(read) => script.write(&buffer[..read]).await?,
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    Err(error) => return Err(broken(&error)),
                },
            }
        }
        // Past the runtime, whose readiness may not show the last bytes yet.
        buffer.clear();
        match pipe.into_nonblocking_fd().and_then(|fd| std::io::Read::read_to_end(&mut std::fs::File::from(fd), &mut buffer)) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(broken(&error)),
            _ => script.write(buffer).await,
        }
    }
}

type Login = (Vec<(String, String)>, Vec<FileContent>);

fn job(tool: Tool, args: Vec<String>, (env, secrets): Login, [stdin, stdout]: [Option<PathBuf>; 2]) -> Job {
    Job::Tool { tool, args, env, secrets, stdin, stdout, timeout_ms: LONG.as_secs() * 1000 }
}

fn broken(error: &std::io::Error) -> EngineError {
    EngineError::new(DOING, Fault::Tool, format!("cannot use the pipe: {error}"))
}

/// From `pg_restore --list --verbose`: the entries for `ids`, with their comments and privileges, which have no OID.
fn select(contents: &str, ids: &Ids) -> String {
    let numbers = |text: &str| -> Vec<u32> {
        text.split([';', ' ']).filter(|word| !word.is_empty()).map_while(|word| word.parse().ok()).collect()
    };
    let (mut chosen, mut list, mut last) = (BTreeSet::new(), String::new(), Vec::new());
    for line in contents.lines() {
        let depends = line.strip_prefix(";\tdepends on:").map(numbers);
        if depends.is_none() {
            last = numbers(line);
        }
        let entry = match (last.as_slice(), depends) {
            ([entry, catalog, oid], None) if ids.contains(&(*catalog, *oid)) => *entry,
            ([entry, 0, 0], Some(on)) if on.iter().all(|other| chosen.contains(other)) => *entry,
            _ => continue,
        };
        chosen.insert(entry);
        list += &format!("{entry};\n");
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_comes_with_its_privileges_and_without_its_users() {
        let contents = "; Archive created at 2026\n850; 1247 16390 TYPE public st app\n3400; 0 0 ACL public TYPE st app\n;\tdepends on: 850\n\
                        217; 1259 16395 TABLE public t app\n;\tdepends on: 850\n3401; 0 0 ACL public TABLE t app\n;\tdepends on: 217\n";
        assert_eq!(select(contents, &Ids::from([(1247, 16390)])), "850;\n3400;\n");
    }
}
