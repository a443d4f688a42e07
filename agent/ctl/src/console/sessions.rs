//! The web console's login sessions, kept in memory.
//!
//! The browser sends the session ID in a header. A cookie would also go to every other port of 127.0.0.1.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use regent_access::Identity;
use subtle::ConstantTimeEq as _;

use crate::client::Client;
use crate::token;

/// Beyond this many sessions, the oldest is logged out.
const SESSIONS_MAX: usize = 64;

#[derive(Clone)]
pub(super) struct Session {
    pub(super) identity: Identity,
    pub(super) client: Client,
}

pub(super) struct Sessions {
    lifetime: Duration,
    open: VecDeque<(String, Instant, Session)>,
    /// The code of the one-time login link, and the session that it opens.
    login_code: Option<(String, Session)>,
}

fn secret_matches(secret: &str, given: &str) -> bool {
    secret.as_bytes().ct_eq(given.as_bytes()).into()
}

impl Sessions {
    pub(super) fn new(lifetime: Duration) -> Self {
        Self { lifetime, open: VecDeque::new(), login_code: None }
    }

    /// Returns a code that [`Self::redeem`] accepts once.
    pub(super) fn create_login_code(&mut self, session: Session) -> String {
        self.login_code.insert((token::generate(), session)).0.clone()
    }

    pub(super) fn redeem(&mut self, given: &str) -> Option<Session> {
        self.login_code.take_if(|(code, _)| secret_matches(code, given)).map(|(_, session)| session)
    }

    /// Returns the session's ID.
    pub(super) fn begin(&mut self, session: Session) -> String {
        let id = token::generate();
        self.open.push_front((id.clone(), Instant::now(), session));
        self.open.truncate(SESSIONS_MAX);
        id
    }

    pub(super) fn find(&mut self, given: &str) -> Option<Session> {
        self.open.retain(|(_, started, _)| started.elapsed() < self.lifetime);
        self.open.iter().find(|(id, ..)| secret_matches(id, given)).map(|(.., session)| session.clone())
    }

    pub(super) fn end(&mut self, given: &str) {
        self.open.retain(|(id, ..)| !secret_matches(id, given));
    }
}
