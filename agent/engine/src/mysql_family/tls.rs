//! TLS for the replication accounts and replication connections of MySQL and MariaDB.

use regent_core::EngineKind;

use super::session::{Call, Session, SqlError, literal};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::password_recovery::MEMBER_ACCOUNTS;
use crate::types::Upstream;

/// The address that the replica's I/O thread connects to. It is either `upstream` itself, or a local port on which the agent
/// forwards to `upstream` and verifies its certificate.
pub(crate) fn receiver_endpoint(
    config: &Config,
    kind: EngineKind,
    upstream: &Upstream,
    call: &Call,
) -> Result<Upstream, EngineError> {
    let relay_port = config.wire.forward(kind, upstream.member, (&upstream.host, upstream.port));
    let relay_port = relay_port
        .map_err(|error| call.error(Fault::Refused, format!("cannot tunnel to the primary through the agent: {error}")))?;
    let mut target = upstream.clone();
    if let Some(port) = relay_port {
        (target.host, target.port) = ("127.0.0.1".to_owned(), port);
    }
    Ok(target)
}

/// On a primary, sets whether member accounts require TLS. Skips accounts that already match, because a backup's lock may block
/// account changes.
pub(crate) async fn set_required(session: &mut Session, call: &Call, required: bool) -> Result<(), SqlError> {
    let (mismatch, wanted) = if required { ("''", "SSL") } else { ("'ANY'", "NONE") };
    let sql = format!(
        "SELECT User AS user FROM mysql.user WHERE User REGEXP '{MEMBER_ACCOUNTS}' AND Host = '%' AND ssl_type = {mismatch}"
    );
    for row in session.rows(call, &sql).await? {
        session.run(call, &format!("ALTER USER {}@'%' REQUIRE {wanted}", literal(row.text("user")))).await?;
    }
    Ok(())
}
