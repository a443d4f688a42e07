//! Gives a new member a copy of the oldest member's journal, so that the audit log and the SLA report outlive every volume.
//!
//! The copy is kept apart from the member's own journal, whose entries are sent as notifications and archived.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use regent_core::MemberId;
use regent_journal::store::Store;
use regent_journal::{Event, Page};
use regent_sys::file::write_private;
use tokio::task::spawn_blocking;

use super::Journal;
use crate::operations::peer::{self, Request};
use crate::shared::Shared;

/// This file marks a finished copy.
const COMPLETE: &str = "complete";
const RETRY_DELAY: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A copy that keeps failing is logged as a warning once an hour.
const ATTEMPTS_PER_WARNING: usize = 360;
/// Keeps a reply small, because lease renewals share its connection.
const PAGE_ENTRIES: usize = 100;

impl Journal {
    fn inherited_dir(&self) -> PathBuf {
        self.directory.join("inherited")
    }

    /// The inherited entries after `after_seq`. They are older than all own entries. This call blocks.
    pub(super) fn read_inherited(&self, after_seq: u64) -> io::Result<Option<Page>> {
        if !self.inherited_dir().exists() {
            return Ok(None);
        }
        let Page { entries, .. } = Store::open(&self.inherited_dir(), &self.member).read(after_seq)?;
        Ok(entries.last().map(|last| last.seq).map(|next| Page { entries, next: Some(next) }))
    }

    pub(crate) async fn read_for_peer(self: &Arc<Self>, after_seq: u64) -> io::Result<Page> {
        let mut page = self.read_with_open_span(after_seq).await?;
        if page.entries.len() > PAGE_ENTRIES {
            page.entries.truncate(PAGE_ENTRIES);
            page.next = page.entries.last().map(|last| last.seq);
        }
        Ok(page)
    }

    /// Copies the entries from before this member's first start. It resumes after a restart.
    pub(super) async fn inherit(self: Arc<Self>, shared: Arc<Shared>, started_seq: u64) {
        let (directory, is_new) = (self.inherited_dir(), self.initial_seq == 0);
        let open =
            move || (is_new || (directory.exists() && !directory.join(COMPLETE).exists())).then(|| Store::open(&directory, ""));
        let Ok(Some(_)) = spawn_blocking(open).await else { return };
        for attempt in 0.. {
            tokio::time::sleep(RETRY_DELAY).await;
            let Some(state) = shared.consensus.get().map(|_| shared.state()).filter(|state| state.created.is_some()) else {
                continue;
            };
            let older: Vec<_> = state.members.keys().copied().filter(|id| *id < shared.me).collect();
            let Some(source) = older.get(attempt % older.len().max(1)) else { return };
            match self.copy_from(&shared, *source, started_seq).await {
                Ok(()) => return,
                Err(error) if (attempt + 1) % ATTEMPTS_PER_WARNING == 0 => {
                    tracing::warn!(%error, "Cannot copy the journal of an older member");
                }
                Err(error) => tracing::debug!(%error, "Cannot copy the journal of an older member yet"),
            }
        }
    }

    async fn copy_from(self: &Arc<Self>, shared: &Arc<Shared>, source: MemberId, started_seq: u64) -> io::Result<()> {
        let end = self.read(0).await?.entries.first().map_or(started_seq, |first| first.seq);
        let directory = self.inherited_dir();
        let mut store = spawn_blocking(move || Store::open(&directory, "")).await?;
        let mut next = Some(store.last_seq());
        while let Some(after) = next {
            let request = Request::Journal { after };
            let page: Page = peer::call(shared, source, request, CALL_TIMEOUT).await.map_err(io::Error::other)?;
            next = page.next;
            // A writable span is recorded when it ends, so one that began earlier may have any later number, or none yet.
            let spans = page.entries.iter().filter(|entry| entry.seq == 0 || entry.seq >= end);
            for entry in spans.filter(|entry| matches!(entry.event, Event::Writable(span) if span.from_ms < end / 1000)) {
                self.record(entry.at_ms, entry.event.clone());
            }
            let older = page.entries.into_iter().filter(move |entry| entry.seq < end);
            store = spawn_blocking(move || store.import(older).map(|()| store)).await??;
        }
        let marker = self.inherited_dir().join(COMPLETE);
        spawn_blocking(move || write_private(&marker, "")).await?
    }
}
