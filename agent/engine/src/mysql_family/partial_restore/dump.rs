//! A logical dump of a whole server. Objects are written kind by kind across all databases, so that dependencies come first.

use regent_core::EngineKind;

use super::plan::Plan;
use crate::error::EngineError;
use crate::mysql_family::copy::{
    Program, ProgramKind, Sink, Source, Storage, qualified_name, query_first_column, statement_call,
};
use crate::mysql_family::session::{identifier, literal};
use crate::partial_restore::{Part, Report, STAGING};

const SYSTEM_DATABASES: [&str; 6] = ["information_schema", "mysql", "performance_schema", "regent", "sys", STAGING];
/// Accounts left out of the dump, because the server that loads it has its own.
const SYSTEM_ACCOUNTS: &str = "^(root$|regent(_|$)|restore_part$|mysql[.]|mariadb[.]sys$)";
/// The errors of a `GRANT` on a table, column or routine that was dropped. [`write_grants`] runs each grant on the temporary
/// server, and leaves it out of the dump if it fails with one of these.
const NO_SUCH_OBJECT: [u16; 3] = [1146, 1054, 1305];

/// Writes the dump. `sink` is a session on the same temporary server, where every table is loaded and checked against the original.
pub(super) async fn write(kind: EngineKind, source: &mut Source, sink: &mut Sink<'_>) -> Result<Report, EngineError> {
    let mut plans = Vec::new();
    for database in query_first_column(&mut source.catalog_session, "SHOW DATABASES").await? {
        // Skip `#mysql50#` names, under which MariaDB lists other directories, such as lost+found.
        if !SYSTEM_DATABASES.contains(&database.as_str()) && !database.starts_with("#mysql50#") {
            let part = Part { database, schema: String::new(), table: None };
            let plan = Plan::read(source, &part, &part.database).await?;
            // Create all databases first, so that loading into a server that already has one fails before any data changes.
            sink.append_to_script(&format!("CREATE DATABASE {}{}", identifier(&plan.target_database), plan.database_options))
                .await?;
            plans.push(plan);
        }
    }
    let (accounts, mut report) = (write_accounts(kind, sink).await?, Report::default());
    for sequences in [true, false] {
        for plan in &plans {
            report.rows += write_tables(plan, sequences, source, sink).await?;
        }
    }
    let all = plans.iter_mut().flat_map(|plan| std::mem::take(&mut plan.programs)).collect();
    report.left_out = write_programs(all, sink).await?;
    for account in accounts {
        write_grants(&account, sink).await?;
    }
    plans.into_iter().for_each(|plan| report.add(plan.report));
    Ok(report)
}

/// Writes either the sequences or the tables of a database. Returns the number of rows.
async fn write_tables(plan: &Plan, sequences: bool, source: &mut Source, sink: &mut Sink<'_>) -> Result<u64, EngineError> {
    sink.session.run(&statement_call(), &plan.create_staging_sql()).await?;
    sink.use_database(STAGING).await?;
    sink.append_to_script(&format!("USE {}", identifier(&plan.target_database))).await?;
    let mut rows = 0;
    for table in &plan.tables {
        match (table.storage == Storage::Sequence, sequences) {
            (true, true) => _ = source.copy_table(table, sink).await?,
            (true, false) => sink.session.run(&statement_call(), &table.create.to_string()).await?,
            (false, true) => {}
            (false, false) => {
                rows += source.copy_table(table, sink).await?;
                // Drop the checked copy, so that disk space is needed for only one table at a time.
                sink.session.run(&statement_call(), &format!("DROP TABLE {}", qualified_name(STAGING, &table.name))).await?;
            }
        }
    }
    Ok(rows)
}

/// Writes the stored programs. Returns the views that were left out because their base tables are gone.
async fn write_programs(all: Vec<Program>, sink: &mut Sink<'_>) -> Result<Vec<String>, EngineError> {
    let (views, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|program| program.kind == ProgramKind::View);
    for program in others {
        sink.append_to_script(&format!("USE {};\n{}", identifier(&program.database), program.script())).await?;
    }
    // Drop and recreate the views on the temporary server, to find a creation order that works for the script.
    for view in &views {
        sink.session.run(&statement_call(), &format!("DROP VIEW {}", qualified_name(&view.database, &view.name))).await?;
    }
    sink.writes_use_statements = true;
    let refused = Program::create_all(views, sink).await?;
    Ok(refused.into_iter().map(|(view, reason)| reason.with_object(view).detail).collect())
}

/// Writes the accounts and roles, and returns their names.
async fn write_accounts(kind: EngineKind, sink: &mut Sink<'_>) -> Result<Vec<String>, EngineError> {
    let (is_role, order) = match kind {
        EngineKind::Mariadb => ("is_role", "1"),
        // Accounts with default roles come last, because `SHOW CREATE USER` names those roles, which must exist by then.
        _ => ("'N'", "(User, Host) IN (SELECT USER, HOST FROM mysql.default_roles), 1"),
    };
    let list = format!(
        "SET sql_quote_show_create = 1 /*!80017 , print_identified_with_as_hex = 1 */; \
         SELECT User AS name, Host AS host, {is_role} AS is_role FROM mysql.user WHERE User NOT REGEXP {} ORDER BY {order}",
        literal(SYSTEM_ACCOUNTS)
    );
    let mut accounts = Vec::new();
    for row in sink.session.rows(&statement_call(), &list).await? {
        let (name, host) = (literal(row.text("name")), literal(row.text("host")));
        if row.text("is_role") != "Y" {
            let create = query_first_column(&mut sink.session, &format!("SHOW CREATE USER {name}@{host}")).await?.concat();
            sink.append_to_script(&create.replacen("CREATE USER", "CREATE USER IF NOT EXISTS", 1)).await?;
            accounts.push(format!("{name}@{host}"));
        } else if row.text("name") == "PUBLIC" {
            accounts.push("PUBLIC".to_owned());
        } else {
            sink.append_to_script(&format!("CREATE ROLE IF NOT EXISTS {name}")).await?;
            accounts.push(name);
        }
    }
    Ok(accounts)
}

async fn write_grants(account: &str, sink: &mut Sink<'_>) -> Result<(), EngineError> {
    for grant in query_first_column(&mut sink.session, &format!("SHOW GRANTS FOR {account}")).await? {
        let is_stale =
            sink.session.run(&statement_call(), &grant).await.is_err_and(|failed| NO_SUCH_OBJECT.contains(&failed.number));
        if !is_stale {
            sink.append_to_script(&grant).await?;
        }
    }
    Ok(())
}
