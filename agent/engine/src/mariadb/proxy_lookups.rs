//! Reads password verifiers and stored programs for `regent proxy`.

use std::time::Duration;

use async_trait::async_trait;
use regent_access::address_rules::Rule;
use regent_proxyapi::programs::Definition;
use regent_proxyapi::{Method, UserVariables, Verifier};
use serde_json::Value;

use super::Mariadb;
use crate::EngineError;
use crate::client_rules::account_hosts;
use crate::mysql_family::session::{Call, Row, Session, identifier, literal};
use crate::mysql_family::stored_programs::{self, Catalog, TRIGGERS, VIEWS};
use crate::traits::ProxyLookups;

const ROUTINES: Catalog = ["type", "name", "CONCAT(param_list, ';', body_utf8)", "mysql.proc"];
const TABLES: &str = "SELECT table_schema, table_name, table_type FROM information_schema.tables \
    WHERE table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') AND table_type <> 'VIEW'";

#[async_trait]
impl ProxyLookups for Mariadb {
    async fn password_verifiers(&self, user: &str, _method: Method, deadline: Duration) -> Result<Vec<Verifier>, EngineError> {
        let call = Call::new("look up an account", deadline);
        // Compare as binary, because a text comparison would ignore trailing spaces.
        let sql = format!("SELECT Priv FROM mysql.global_priv WHERE CAST(User AS BINARY) = {}", literal(user));
        let rows = self.lookups.lock(&call).await?.rows(&call, &sql).await?;
        Ok(rows.iter().flat_map(|row| native_verifiers(&serde_json::from_str(row.first()).unwrap_or_default())).collect())
    }

    async fn stored_programs(&self, deadline: Duration) -> Result<Option<Vec<Definition>>, EngineError> {
        let call = Call::new("list stored programs", deadline);
        let mut session = self.lookups.lock(&call).await?;
        let limit = format!("SET STATEMENT max_statement_time = {} FOR", deadline.as_secs_f32());
        let programs = session.rows(&call, &format!("{limit} {}", stored_programs::query(&[ROUTINES, TRIGGERS, VIEWS]))).await?;
        let mut definitions = stored_programs::parse(programs, &call)?;
        let tables = session.rows(&call, &format!("{limit} {TABLES}")).await?;
        let (sequences, tables): (Vec<_>, Vec<_>) = tables.iter().partition(|row| row.text("table_type") == "SEQUENCE");
        definitions.extend(sequences.iter().map(|row| Definition::new("SEQUENCE", row.text("table_name"), Some(""))));
        // Sequences are the only state that a column default can access. If the server has no sequence, skip reading the column
        // defaults.
        if sequences.is_empty() {
            return Ok(Some(definitions));
        }
        for table in tables {
            let has_time = call.remaining() > deadline / 2;
            let defaults = if has_time { sequence_defaults(&mut session, &call, table).await } else { None };
            definitions.push(Definition::new("DEFAULT", table.text("table_name"), defaults.as_deref()));
        }
        Ok(Some(definitions))
    }

    async fn account_rules(&self, deadline: Duration) -> Result<Vec<Rule>, EngineError> {
        // Depending on the version, a JSON boolean is read as `1` or `true`.
        let is_locked =
            "(JSON_VALUE(Priv, '$.account_locked') IN ('1', 'true') OR JSON_VALUE(Priv, '$.is_role') IN ('1', 'true'))";
        account_hosts::read(&self.lookups, "mysql.global_priv", is_locked, deadline).await
    }

    async fn user_variables(&self, _deadline: Duration) -> Result<Option<UserVariables>, EngineError> {
        Ok(None)
    }
}

/// The columns of a table that use a sequence. `None` if they cannot be read now.
///
/// Describing a view, as `information_schema.columns` does, runs its functions with this session's privileges. So the table is
/// opened with `HANDLER` first, which refuses a view, and whose lock keeps a view from taking the table's name.
async fn sequence_defaults(session: &mut Session, call: &Call, table: &Row) -> Option<String> {
    let name = format!("{}.{}", identifier(table.text("table_schema")), identifier(table.text("table_name")));
    let no_wait = "SET STATEMENT lock_wait_timeout = 0 FOR";
    let sql = format!("{no_wait} HANDLER {name} OPEN AS held; {no_wait} SHOW CREATE TABLE {name}; HANDLER held CLOSE");
    let Ok(row) = session.row(call, &sql).await else {
        let _may_not_be_open = session.run(call, "HANDLER held CLOSE").await;
        return None;
    };
    Some(row?.optional("Create Table")?.lines().filter(|line| line.contains("val(")).collect())
}

/// An account's `mysql_native_password` hashes, including those in `auth_or`, such as the old password during a rotation.
fn native_verifiers(account: &Value) -> Vec<Verifier> {
    std::iter::once(account)
        .chain(account["auth_or"].as_array().into_iter().flatten())
        .filter(|method| matches!(method["plugin"].as_str(), None | Some("" | "mysql_native_password")))
        .filter_map(|method| Verifier::parse(method["authentication_string"].as_str()?))
        .collect()
}
