//! TLS for the replication accounts and replication connections of MySQL and MariaDB.

use regent_core::EngineKind;

use super::session::{Call, Session, SqlError, literal};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::types::Upstream;

/// Where a receiver goes: to `upstream`, or to the agent, which verifies that one in its place.
pub(crate) fn near(config: &Config, kind: EngineKind, upstream: &Upstream, call: &Call) -> Result<Upstream, EngineError> {
    let carried = config.wire.carry(kind, upstream.member, (&upstream.host, upstream.port));
    let carried = carried
        .map_err(|error| call.error(Fault::Refused, format!("cannot tunnel to the primary through the agent: {error}")))?;
    let mut near = upstream.clone();
    if let Some(port) = carried {
        (near.host, near.port) = ("127.0.0.1".to_owned(), port);
    }
    Ok(near)
}

/// On a primary: lets the members' accounts in by TLS only, or with and without. What is as it should be stays untouched: a backup's lock
/// may keep accounts from being changed.
pub(crate) async fn demand(session: &mut Session, call: &Call, demand: bool) -> Result<(), SqlError> {
    let (other, wanted) = if demand { ("''", "SSL") } else { ("'ANY'", "NONE") };
    let sql = format!(
        "SELECT User AS user FROM mysql.user WHERE User REGEXP '^regent_(clone|m[0-9]+(_async)?)$' AND Host = '%' AND ssl_type = {other}"
    );
    for row in session.rows(call, &sql).await? {
        session.run(call, &format!("ALTER USER {}@'%' REQUIRE {wanted}", literal(row.text("user")))).await?;
    }
    Ok(())
}
