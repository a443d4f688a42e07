//! Gives a new member a copy of the older members' journals, so that the audit log and the SLA report outlive every volume.
//!
//! The copy is kept apart from the member's own journal, whose entries are sent as notifications and archived.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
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
/// After this many attempts, the copy goes on without the members that do not answer.
const ATTEMPTS_WITH_ALL: usize = 6;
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
        Ok(self.read_with_open_span(after_seq).await?.limited_to(PAGE_ENTRIES))
    }

    /// Copies the entries from before this member's first start. It resumes after a restart.
    pub(super) async fn inherit(self: Arc<Self>, shared: Arc<Shared>, started_seq: u64) {
        let (directory, is_new) = (self.inherited_dir(), self.initial_seq == 0);
        let open =
            move || (is_new || (directory.exists() && !directory.join(COMPLETE).exists())).then(|| Store::open(&directory, ""));
        let Ok(Some(_)) = spawn_blocking(open).await else { return };
        for attempt in 0.. {
            let state = loop {
                tokio::time::sleep(RETRY_DELAY).await;
                if let Some(state) = shared.consensus.get().map(|_| shared.state()).filter(|state| state.created.is_some()) {
                    break state;
                }
            };
            let older: Vec<_> = state.members.keys().copied().filter(|id| *id < shared.me).collect();
            if older.is_empty() {
                return;
            }
            let required = if attempt < ATTEMPTS_WITH_ALL { older.len() } else { 1 };
            match self.copy_from(&shared, &older, required, started_seq).await {
                Ok(()) => return,
                Err(error) if (attempt + 1) % ATTEMPTS_PER_WARNING == 0 => {
                    tracing::warn!(%error, "Cannot copy the journals of the older members");
                }
                Err(error) => tracing::debug!(%error, "Cannot copy the journals of the older members yet"),
            }
        }
    }

    /// Fails unless `required` of the `sources` answer.
    async fn copy_from(
        self: &Arc<Self>,
        shared: &Shared,
        sources: &[MemberId],
        required: usize,
        started_seq: u64,
    ) -> io::Result<()> {
        let end = self.read(0).await?.entries.first().map_or(started_seq, |first| first.seq);
        let directory = self.inherited_dir();
        let mut store = spawn_blocking(move || Store::open(&directory, "")).await?;
        let (mut next, mut spans, mut sources, mut required) = (Some(store.last_seq()), Vec::new(), sources.to_vec(), required);
        while let Some(after) = next {
            let pages;
            (sources, pages) = fetch(shared, &sources, required, after).await?.into_iter().unzip();
            // A member that misses one page would leave a hole, so the next attempt resumes at that page.
            required = sources.len();
            let page = join(pages);
            next = page.next;
            let (older, newer): (Vec<_>, Vec<_>) = page.entries.into_iter().partition(|entry| (1..end).contains(&entry.seq));
            // A writable span is recorded when it ends, so one that began earlier may have any later number, or none yet.
            spans.extend(
                newer.into_iter().filter(|entry| matches!(entry.event, Event::Writable(span) if span.from_ms < end / 1000)),
            );
            store = spawn_blocking(move || store.import(older).map(|()| store)).await??;
        }
        for span in spans {
            self.record(span.at_ms, span.event);
        }
        let marker = self.inherited_dir().join(COMPLETE);
        spawn_blocking(move || write_private(&marker, "")).await?
    }
}

async fn fetch(shared: &Shared, sources: &[MemberId], required: usize, after: u64) -> io::Result<Vec<(MemberId, Page)>> {
    let calls = sources.iter().map(|source| peer::call_other(shared, *source, Request::Journal { after }, CALL_TIMEOUT));
    let (mut pages, mut failure) = (Vec::new(), None);
    for (source, reply) in sources.iter().zip(join_all(calls).await) {
        match reply {
            Ok(page) => pages.push((*source, page)),
            Err(error) => failure = Some(io::Error::other(error)),
        }
    }
    failure.filter(|_| pages.len() < required).map_or(Ok(pages), Err)
}

/// Joins several journals' pages, as far as all of them reach. Members share the entries that they have inherited themselves.
fn join(pages: Vec<Page>) -> Page {
    let next = pages.iter().filter_map(|page| page.next).min();
    let mut entries: Vec<_> = pages.into_iter().flat_map(|page| page.entries).collect();
    entries.retain(|entry| next.is_none_or(|last| (1..=last).contains(&entry.seq)));
    entries.sort_by(|a, b| (a.seq, &a.member).cmp(&(b.seq, &b.member)));
    entries.dedup_by(|a, b| (a.seq, &a.member) == (b.seq, &b.member));
    Page { entries, next }
}

#[cfg(test)]
mod tests {
    use regent_journal::Entry;

    use super::*;

    fn entries(keys: &[(u64, &str)]) -> Vec<Entry> {
        let event = Event::Backup { id: String::new() };
        let entry = |(seq, member): &(u64, &str)| Entry {
            member: (*member).to_owned(),
            seq: *seq,
            at_ms: 0,
            summary: String::new(),
            event: event.clone(),
        };
        keys.iter().map(entry).collect()
    }

    #[test]
    fn copy_has_each_entry_of_each_journal_once_with_pages_of_any_size() {
        let journals = [entries(&[(1, "m1"), (3, "m1"), (4, "m1"), (9, "m1")]), entries(&[(1, "m1"), (3, "m2"), (5, "m2")])];
        let all = entries(&[(1, "m1"), (3, "m1"), (3, "m2"), (4, "m1"), (5, "m2"), (9, "m1")]);
        let page = |journal: &[Entry], after, size| {
            Page { entries: journal.iter().filter(|entry| entry.seq > after).cloned().collect(), next: None }.limited_to(size)
        };
        for (size, sources) in (1..5).flat_map(|size| [(size, journals.to_vec()), (size, vec![all.clone()])]) {
            let directory = tempfile::tempdir().expect("a directory");
            let (mut store, mut next) = (Store::open(directory.path(), ""), Some(0));
            while let Some(after) = next {
                let joined = join(sources.iter().map(|journal| page(journal, after, size)).collect());
                next = joined.next;
                store.import(joined.entries.into_iter().flat_map(|entry| [entry.clone(), entry])).expect("the import");
            }
            assert_eq!(store.read(0).expect("the copy").entries, all, "pages of {size}");
        }
    }
}
