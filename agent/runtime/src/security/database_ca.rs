//! Distributes the database CA, with which clients verify every member's server. It is sent over the agents' mutual TLS.
//!
//! The CA is not stored in the Raft log, which older agents must be able to read. To get exactly one CA, only the database member
//! with the lowest ID creates it, and only after all other database members have replied that they have none.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_engine::DatabaseCa;
use regent_node::state::database_ca::{DISK_DEADLINE, load};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::shared::Shared;

const PEER_DEADLINE: Duration = Duration::from_millis(500);

/// Sends the CA and its key to another member. Refuses a witness, which has no use for the key.
pub(crate) async fn handle_request(shared: &Shared, from: MemberId) -> PeerReply {
    if !database_members(shared).contains(&from) {
        return PeerReply::Failed(format!("{from} is not a member with a database"));
    }
    match load(&shared.agent_dir).await {
        Ok(ca) => PeerReply::DatabaseCa(ca.map(|ca| ca.pem().reveal().to_owned())),
        Err(error) => PeerReply::Failed(format!("cannot read the database CA: {error}")),
    }
}

/// Loads, fetches or creates the CA. `None`: try again later.
pub(crate) async fn obtain(shared: &Shared) -> io::Result<Option<DatabaseCa>> {
    if let Some(ca) = load(&shared.agent_dir).await? {
        return Ok(Some(ca));
    }
    let members = database_members(shared);
    let fetch = async |id: MemberId| shared.consensus().call(id, PeerRequest::DatabaseCa, PEER_DEADLINE).await.ok();
    let replies = join_all(members.iter().copied().filter(|id| *id != shared.me).map(fetch)).await;
    let Some(ca) = reuse_or_generate(&replies, members.iter().min() == Some(&shared.me)).transpose()? else { return Ok(None) };
    let directory = shared.agent_dir.clone();
    timeout(DISK_DEADLINE, spawn_blocking(move || ca.save(&directory).map(|()| Some(ca)))).await??
}

fn reuse_or_generate(replies: &[Option<PeerReply>], may_create: bool) -> Option<io::Result<DatabaseCa>> {
    let existing = replies.iter().find_map(|reply| match reply {
        Some(PeerReply::DatabaseCa(Some(pem))) => Some(DatabaseCa::from_pem(pem)),
        _ => None,
    });
    let none_exists = replies.iter().all(|reply| matches!(reply, Some(PeerReply::DatabaseCa(None))));
    existing.or_else(|| (may_create && none_exists).then(DatabaseCa::generate))
}

fn database_members(shared: &Shared) -> Vec<MemberId> {
    shared.consensus().state().borrow().state.databases().map(|(id, _)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_ca_is_created_while_a_member_may_have_one() {
        let no_ca = || Some(PeerReply::DatabaseCa(None));
        assert!(reuse_or_generate(&[no_ca(), None], true).is_none(), "one member is unreachable");
        assert!(reuse_or_generate(&[no_ca(), no_ca()], false).is_none(), "another member creates it");
        let first = reuse_or_generate(&[no_ca(), no_ca()], true).unwrap().unwrap();
        let with_ca = Some(PeerReply::DatabaseCa(Some(first.pem().reveal().to_owned())));
        assert_eq!(reuse_or_generate(&[None, with_ca], true).unwrap().unwrap().certificate(), first.certificate());
    }
}
