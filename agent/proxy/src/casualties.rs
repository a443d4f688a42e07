//! Counts the sessions that a switchover would close, or has closed.

use regent_proxyapi::{LISTED_MAX, Report, UnmovableSession};

#[derive(Default)]
pub(crate) struct Casualties {
    count: u64,
    listed: Vec<UnmovableSession>,
}

impl Casualties {
    pub(crate) fn add(&mut self, session: UnmovableSession) {
        self.count += 1;
        self.listed.push(session);
        self.listed.truncate(LISTED_MAX);
    }

    pub(crate) fn remove(&mut self, session: &UnmovableSession) {
        self.count -= 1;
        self.listed.retain(|listed| listed != session);
    }

    pub(crate) fn report(&self, id: u64) -> Report {
        Report { id, unmovable: self.count, listed: self.listed.clone(), ..Report::default() }
    }
}
