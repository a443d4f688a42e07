//! Keeps the last statements of a dead agent from restarting the receiver after a failover has stopped it.
//!
//! A server finishes a batch whose client is gone, and a stalled server does so late. A session therefore holds a named lock while
//! it sets up replication, and the next one waits for that session to end.

use std::time::Duration;

use regent_core::EngineKind;
use ring::digest::{SHA256, digest};

use super::clients::process_list;
use super::session::{Call, PersistentConnection, Session};
use crate::config::Config;
use crate::error::{EngineError, Fault};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Any client can take a named lock, so the second name is one that only agents know. Older agents use the first alone.
fn lock_names(config: &Config) -> [String; 2] {
    let passwords = [config.admin_password.reveal(), config.replication_password.reveal()].join("\n");
    let secret = hex::encode(&digest(&SHA256, passwords.as_bytes()).as_ref()[..8]);
    ["'regent_follow'".to_owned(), format!("'regent_follow_{secret}'")]
}

/// Runs `follow`, which uses `control`, under the lock.
pub(crate) async fn holding(
    (kind, config): (EngineKind, &Config),
    control: &PersistentConnection,
    call: &Call,
    follow: impl Future<Output = Result<(), EngineError>>,
) -> Result<(), EngineError> {
    let mut session = control.lock(call).await?;
    wait_for_holder((kind, config), &mut session, call).await?;
    let [public, secret] = lock_names(config);
    session.run(call, &format!("DO GET_LOCK({public}, 0), GET_LOCK({secret}, 0)")).await?;
    drop(session);
    let result = follow.await;
    if let Ok(mut session) = control.lock(call).await {
        // A session that fails here is closed, which releases its lock.
        let _released = session.run(call, "DO RELEASE_ALL_LOCKS()").await;
    }
    result
}

/// Waits only for a session of the agent's account.
pub(crate) async fn wait_for_holder(
    (kind, config): (EngineKind, &Config),
    session: &mut Session,
    call: &Call,
) -> Result<(), EngineError> {
    let [public, secret] = lock_names(config);
    let holder = format!("SELECT NULLIF(COALESCE(IS_USED_LOCK({secret}), IS_USED_LOCK({public})), CONNECTION_ID()) AS id");
    while let Some(id) = session.row(call, &holder).await?.and_then(|row| row.number("id")) {
        let is_agent = format!("SELECT 1 FROM {} WHERE id = {id} AND user = 'regent'", process_list(kind));
        if session.row(call, &is_agent).await?.is_none() {
            break;
        }
        // Give up before the deadline: the agent kills its server after a timeout, but nothing has been changed yet.
        if call.remaining() < 20 * POLL_INTERVAL {
            return Err(call.error(Fault::Refused, "an earlier session of the agent is still setting up replication"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
