//! Names the sessions that hold most of an exhausted resource.

use super::Postgres;
use super::session::Call;
use crate::EngineError;
use crate::exhaustion::{HOLDERS_MAX, Resource, TEMPORARY_BYTES_MIN};

/// The bytes in temporary files and temporary tables, by process. A table's files name only the backend's number.
const TEMPORARY_BYTES: &str = "SELECT substring(name FROM '^pgsql_tmp([0-9]+)')::int AS pid, size AS amount FROM pg_ls_tmpdir() \
    UNION ALL SELECT pg_stat_get_backend_pid(substring(file FROM '^t([0-9]+)_')::int), \
      (pg_stat_file(concat('base/', db, '/', file), true)).size \
    FROM (SELECT db FROM pg_ls_dir('base') db WHERE db ~ '^[0-9]+$' OFFSET 0) databases, \
      pg_ls_dir('base/' || db, true, false) file WHERE file ~ '^t[0-9]+_'";

impl Postgres {
    pub(super) async fn query_holders(&self, resource: Resource, call: Call) -> Result<Vec<String>, EngineError> {
        let mut session = self.status.lock(call).await?;
        let named = session.rows(&holders_sql(resource, "pg_get_userbyid(a.usesysid)")).await;
        // A role's name is in a shared catalog, which cannot be read while the lock table is full.
        let rows = match named {
            Err(_) if resource == Resource::Locks => session.rows(&holders_sql(resource, "'role ' || a.usesysid")).await?,
            named => named?,
        };
        Ok(rows.iter().map(|row| row.text("holder").to_owned()).collect())
    }
}

fn holders_sql(resource: Resource, user: &str) -> String {
    let client = format!("concat({user}, '@', coalesce(host(a.client_addr), 'localhost'))");
    let by_session = |amounts: &str, unit: &str, min: u64| {
        format!(
            "WITH held AS (SELECT pid, sum(amount) AS amount FROM ({amounts}) parts GROUP BY pid) \
             SELECT format('session %s of %s with %s {unit}', pid, {client}, amount) AS holder \
             FROM held LEFT JOIN pg_stat_get_activity(NULL) a USING (pid) WHERE (SELECT sum(amount) FROM held) >= {min} \
             ORDER BY amount DESC LIMIT {HOLDERS_MAX}"
        )
    };
    match resource {
        Resource::Locks => by_session("SELECT pid, 1 AS amount FROM pg_lock_status() WHERE NOT fastpath", "locks", 0),
        Resource::TemporarySpace => by_session(TEMPORARY_BYTES, "bytes", TEMPORARY_BYTES_MIN),
        // The server does not account for the others by session.
        _ => format!(
            "SELECT format('%s with %s sessions, such as %s', {client}, count(*), min(a.pid)) AS holder \
             FROM pg_stat_get_activity(NULL) a WHERE a.backend_type = 'client backend' GROUP BY a.usesysid, a.client_addr ORDER BY count(*) DESC LIMIT {HOLDERS_MAX}"
        ),
    }
}
