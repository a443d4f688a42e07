//! The source server: an external primary that takes the writes until the cutover.
//!
//! ```text
//!   examine ──► admit: Regent's accounts, which come to all members with its data ──► look, periodically
//!   close ──► its last position ──► it stays closed; or open: it goes on as before
//! ```
//!
//! Members replicate from it as from any primary, with the accounts that Regent creates there.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};

use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::Examined;
use crate::host::Host;

/// Where it is, and who may administer it.
#[derive(Clone, Debug)]
pub struct Place {
    /// Its host, as all members reach it.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// A person's account with all rights.
    pub login: String,
    /// Its password.
    pub password: Secret,
    /// Whether it belongs to another cluster of Regent's: accounts come to all servers there, and that cluster's agents close it.
    pub is_site: bool,
    /// Whether people end its writes themselves before a take-over (MySQL, MariaDB).
    pub closed_by_hand: bool,
}

/// What it says of itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Look {
    /// All that it has written.
    pub position: Position,
    /// See [`crate::Status::system_id`].
    pub system_id: String,
    /// As it prints it.
    pub version: String,
    /// Whether [`ExternalServer::close`] has begun to close it, and [`ExternalServer::open`] has not undone that.
    pub closed: bool,
    /// Whether its clients can write.
    pub writable: bool,
    /// Why it cannot be followed, with the remedy; empty when it can.
    pub trouble: String,
    /// What people have yet to do before a take-over; empty where that is Regent's part.
    pub to_do: String,
}

/// The right to close or open it, which another agent may have by now. Asked once a session is there: whoever closes it ends all others.
#[async_trait]
pub trait Permit: Send + Sync {
    /// Whether it still holds.
    async fn holds(&self) -> bool;
}

/// The server outside.
#[async_trait]
pub trait ExternalServer: Send + Sync {
    /// Asks everything that members need of it, and what cannot come along. Changes nothing.
    ///
    /// # Errors
    /// It cannot be asked: why, and what to do.
    async fn examine(&self, members: &[MemberId]) -> Result<Examined, EngineError>;

    /// Makes the accounts there by which members receive, and what they need in the data. What is there already stays.
    ///
    /// # Errors
    /// It did not take them.
    async fn admit(&self, members: &[MemberId]) -> Result<(), EngineError>;

    /// One look.
    ///
    /// # Errors
    /// It does not answer, or not to this account.
    async fn look(&self, deadline: Duration) -> Result<Look, EngineError>;

    /// Succeeds always: [`ExternalServer::copy`] compares each table with its source.
    ///
    /// # Errors
    /// None.
    #[deprecated(note = "the copy is checked while it is made")]
    async fn check_copy(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Makes a complete copy as [`crate::traits::Reclone::reclone`] does, where it gives members none as a primary would. Says whether it did.
    ///
    /// # Errors
    /// As there.
    async fn copy(&self, _host: &dyn Host, _members: &[MemberId]) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// After a copy was made of it and swapped in: gives the copy people's settings, where they do not lie in the data.
    ///
    /// # Errors
    /// It lacks them.
    async fn inherit(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Called before another site is closed, while people write there: has its server stop the sooner.
    ///
    /// # Errors
    /// It stops in its own time.
    async fn prepare(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Ends all writes, for good, also after a restart. Returns all that was ever acknowledged. Safe to repeat.
    ///
    /// # Errors
    /// It may be closed all the same: open it.
    async fn close(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError>;

    /// The same where people have ended all writes ([`Place::closed_by_hand`]). Changes nothing there.
    ///
    /// # Errors
    /// Somebody may write still: how to keep him from it.
    async fn closed(&self, _deadline: Duration) -> Result<Position, EngineError> {
        Err(EngineError::new(
            "verify that writes have stopped",
            Fault::Refused,
            "with this engine, only Regent can block writes on the source",
        ))
    }

    /// While it is closed: ends the sessions of those who got in all the same.
    ///
    /// # Errors
    /// It cannot be asked.
    async fn keep_out(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Takes back what [`ExternalServer::close`] did; nothing where that did nothing.
    ///
    /// # Errors
    /// It may still be closed.
    async fn open(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError>;
}
