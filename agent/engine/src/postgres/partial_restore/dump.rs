//! A logical dump of a whole server: its roles, then each database. A database's SQL script is built as for a partial restore to
//! a file.

use super::script::{Source, Step};
use super::{ACTION, SHORT_TIMEOUT, database};
use crate::error::EngineError;
use crate::host::Host;
use crate::partial_restore::{Part, PartialRestore as _, Report, STAGING, Script};
use crate::postgres::Postgres;
use crate::postgres::logical::accounts;
use crate::postgres::session::Call;

/// The databases that every server already has, so the script does not create them.
const INITDB_DATABASES: [&str; 2] = ["postgres", "template1"];

pub(super) async fn write(server: &Postgres, host: &dyn Host, mut script: Script<'_>) -> Result<Report, EngineError> {
    // The initial databases come last, so that a load into a server that is not empty stops before it changes them.
    let sql = "SELECT datname AS name FROM pg_database WHERE datconnlimit <> -2 AND datname <> 'template0' ORDER BY 1";
    let mut databases = server.query_names_in("postgres", sql).await?;
    databases.retain(|name| name != STAGING);
    databases.sort_by_key(|name| INITDB_DATABASES.contains(&name.as_str()));
    for name in &databases {
        server.prepare_source(&Part { database: name.clone(), schema: String::new(), table: None }).await?;
    }
    let roles =
        accounts::create_roles_script(&mut server.admin_target("postgres").connect(Call::new(ACTION, SHORT_TIMEOUT)).await?)
            .await?;
    script.write(format!("\\set ON_ERROR_STOP on\nSET client_encoding = 'UTF8';\n{roles}")).await?;
    let mut report = Report::default();
    for name in &databases {
        let mut plan = database::plan(server, None, name, name).await?;
        plan.dump_options.push("--no-tablespaces".to_owned());
        if INITDB_DATABASES.contains(&name.as_str()) {
            plan.steps.splice(..1, [Step::Sql(format!("\\connect {name}\n")), Step::Dump(Vec::new())]);
        }
        let target = server.admin_target(name);
        plan.write(&mut Source::connect(host, &server.config, &target).await?, &mut script).await?;
        // Switch back to `postgres` to create the next database, because this one may be read-only by default.
        script.write("\n\\connect postgres\n").await?;
        report.add(plan.report);
    }
    Ok(report)
}
