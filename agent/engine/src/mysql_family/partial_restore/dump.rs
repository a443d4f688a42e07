//! A logical dump of a whole server. Each kind of object follows the kinds that it can depend on, in whichever database they are.

use regent_core::EngineKind;

use super::plan::Plan;
use crate::error::EngineError;
use crate::mysql_family::copy::{Program, ProgramKind, Sink, Source, Storage, names, qualified, step};
use crate::mysql_family::session::{identifier, literal};
use crate::partial_restore::{Part, Report, STAGING};

const SYSTEM_DATABASES: [&str; 6] = ["information_schema", "mysql", "performance_schema", "regent", "sys", STAGING];
/// The server that loads the dump has its own.
const SYSTEM_ACCOUNTS: &str = "^(root$|regent(_|$)|restore_part$|mysql[.]|mariadb[.]sys$)";
/// A grant outlives its table, column or routine, but cannot be granted again.
const NO_SUCH_OBJECT: [u16; 3] = [1146, 1054, 1305];

/// `sink` is a session on the same temporary server. Every table is loaded there and compared.
pub(super) async fn write(kind: EngineKind, source: &mut Source, sink: &mut Sink<'_>) -> Result<Report, EngineError> {
    let mut plans = Vec::new();
    for database in names(&mut source.catalog, "SHOW DATABASES").await? {
        // MariaDB lists every directory, such as lost+found, under this prefix.
        if !SYSTEM_DATABASES.contains(&database.as_str()) && !database.starts_with("#mysql50#") {
            let part = Part { database, schema: String::new(), table: None };
            let plan = Plan::read(source, &part, &part.database).await?;
            // First, so that a load into a server that has this database stops before it changes anything there.
            sink.record(&format!("CREATE DATABASE {}{}", identifier(&plan.into), plan.options)).await?;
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
    sink.session.run(&step(), &plan.create_staging()).await?;
    sink.use_database(STAGING).await?;
    sink.record(&format!("USE {}", identifier(&plan.into))).await?;
    let mut rows = 0;
    for table in &plan.tables {
        match (table.storage == Storage::Sequence, sequences) {
            (true, true) => _ = source.copy_table(table, sink).await?,
            (true, false) => sink.session.run(&step(), &table.create.to_string()).await?,
            (false, true) => {}
            (false, false) => {
                rows += source.copy_table(table, sink).await?;
                // The comparison then needs space for one table at a time.
                sink.session.run(&step(), &format!("DROP TABLE {}", qualified(STAGING, &table.name))).await?;
            }
        }
    }
    Ok(rows)
}

/// Returns the views that no server would accept, because their base tables are gone.
async fn write_programs(all: Vec<Program>, sink: &mut Sink<'_>) -> Result<Vec<String>, EngineError> {
    let (views, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|program| program.kind == ProgramKind::View);
    for program in others {
        sink.record(&format!("USE {};\n{}", identifier(&program.database), program.script())).await?;
    }
    // Creating the views again here finds an order in which the script can.
    for view in &views {
        sink.session.run(&step(), &format!("DROP VIEW {}", qualified(&view.database, &view.name))).await?;
    }
    sink.records_use = true;
    let refused = Program::create_all(views, sink).await?;
    Ok(refused.into_iter().map(|(view, reason)| reason.about(view).detail).collect())
}

/// Writes the accounts and roles, and returns their names.
async fn write_accounts(kind: EngineKind, sink: &mut Sink<'_>) -> Result<Vec<String>, EngineError> {
    let (is_role, order) = match kind {
        EngineKind::Mariadb => ("is_role", "1"),
        // `SHOW CREATE USER` names the default roles, which must exist by then.
        _ => ("'N'", "(User, Host) IN (SELECT USER, HOST FROM mysql.default_roles), 1"),
    };
    let list = format!(
        "SET sql_quote_show_create = 1 /*!80017 , print_identified_with_as_hex = 1 */; \
         SELECT User AS name, Host AS host, {is_role} AS is_role FROM mysql.user WHERE User NOT REGEXP {} ORDER BY {order}",
        literal(SYSTEM_ACCOUNTS)
    );
    let mut accounts = Vec::new();
    for row in sink.session.rows(&step(), &list).await? {
        let (name, host) = (literal(row.text("name")), literal(row.text("host")));
        if row.text("is_role") != "Y" {
            let create = names(&mut sink.session, &format!("SHOW CREATE USER {name}@{host}")).await?.concat();
            sink.record(&create.replacen("CREATE USER", "CREATE USER IF NOT EXISTS", 1)).await?;
            accounts.push(format!("{name}@{host}"));
        } else if row.text("name") == "PUBLIC" {
            accounts.push("PUBLIC".to_owned());
        } else {
            sink.record(&format!("CREATE ROLE IF NOT EXISTS {name}")).await?;
            accounts.push(name);
        }
    }
    Ok(accounts)
}

async fn write_grants(account: &str, sink: &mut Sink<'_>) -> Result<(), EngineError> {
    for grant in names(&mut sink.session, &format!("SHOW GRANTS FOR {account}")).await? {
        let is_stale = sink.session.run(&step(), &grant).await.is_err_and(|failed| NO_SUCH_OBJECT.contains(&failed.number));
        if !is_stale {
            sink.record(&grant).await?;
        }
    }
    Ok(())
}
