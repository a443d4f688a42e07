//! Plans the restore of one whole database.

use super::script::{Load, Plan, Step};
use super::{ACTION, LONG_TIMEOUT, check_roles, query_names};
use crate::error::EngineError;
use crate::partial_restore::STAGING;
use crate::postgres::session::{Call, identifier, literal};
use crate::postgres::{Postgres, compare};

const OMITTED_OBJECTS_SQL: &str = "\
    SELECT format('publication %I', pubname) AS name FROM pg_publication \
    UNION ALL SELECT format('subscription %I', subname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database() \
    UNION ALL SELECT format('the stored rows of materialized view %s: it is refreshed instead', oid::regclass) FROM pg_class \
        WHERE relkind = 'm' AND relispopulated";
const FOREIGN_SERVERS_SQL: &str = "SELECT format('foreign server %I', srvname) AS name FROM pg_foreign_server";
const REFERENCED_ROLES_SQL: &str = "SELECT DISTINCT pg_get_userbyid(refobjid) AS name FROM pg_shdepend, pg_database d WHERE datname = current_database() \
    AND refclassid = 'pg_authid'::regclass AND (dbid = d.oid OR (classid, objid) = (d.tableoid, d.oid))";

pub(super) async fn plan(source: &Postgres, live: Option<&Postgres>, database: &str, into: &str) -> Result<Plan, EngineError> {
    let name = if live.is_some() { STAGING } else { into };
    let properties = format!(
        "SELECT format('IS_TEMPLATE %s CONNECTION LIMIT %s', datistemplate::text, datconnlimit) AS name FROM pg_database WHERE datname = {}",
        literal(database)
    );
    let properties = source.query_names_in(database, &properties).await?.concat();
    let rename_sql = format!("ALTER DATABASE {STAGING} RENAME TO {0}; ALTER DATABASE {0} {properties}", identifier(into));
    if name != database {
        rename(source, database, name, live.is_some()).await?;
    }
    let (target, mut plan) = (source.admin_target(name), Plan::new(name, Load::Database { rename_sql }));
    let mut session = target.connect(Call::new(ACTION, LONG_TIMEOUT)).await?;
    check_roles(live, query_names(&mut session, REFERENCED_ROLES_SQL).await?).await?;
    plan.report.left_out = query_names(&mut session, OMITTED_OBJECTS_SQL).await?;
    plan.report.shared = query_names(&mut session, FOREIGN_SERVERS_SQL).await?;
    plan.steps.push(Step::Dump(vec!["--create".to_owned()]));
    plan.add_row_check(&mut session, "true", Some(compare::large_objects())).await?;
    Ok(plan)
}

async fn rename(source: &Postgres, database: &str, name: &str, is_staged: bool) -> Result<(), EngineError> {
    let other = if database == "postgres" { "template1" } else { "postgres" };
    let statements = [
        // The backup may contain an earlier restored copy of that name.
        format!("DROP DATABASE IF EXISTS {}", identifier(name)),
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = {}", literal(database)),
        format!("ALTER DATABASE {} RENAME TO {}", identifier(database), identifier(name)),
    ];
    // Clear IS_TEMPLATE and CONNECTION LIMIT: a template could not be dropped after a failed load, and a connection limit could
    // keep the owners out.
    for statement in
        statements.into_iter().chain(is_staged.then(|| format!("ALTER DATABASE {STAGING} IS_TEMPLATE false CONNECTION LIMIT -1")))
    {
        source.query_names_in(other, &statement).await?;
    }
    Ok(())
}
