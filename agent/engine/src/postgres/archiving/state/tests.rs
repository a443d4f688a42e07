use regent_core::position::Lsn;

use super::super::progress::BATCH_SIZE;
use super::*;

/// An archive that never overwrites, with its archiver.
#[derive(Default)]
struct SimulatedArchive {
    status: ArchiverStatus,
    ancestors: Vec<(u32, Lsn)>,
    ready: BTreeSet<String>,
    archive: BTreeSet<String>,
    is_down: bool,
    state: ArchiveState,
    skipped: Vec<String>,
}

fn history(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}

impl SimulatedArchive {
    fn primary(current: u32, timeline: u32, segment: Option<&str>) -> Self {
        let confirmed = Some(ArchiveProgress { timeline, segment: segment.map(str::to_owned) });
        let status = ArchiverStatus { timeline: Some(current), confirmed, ..ArchiverStatus::default() };
        Self { status, ready: [history(current)].into(), ..Self::default() }
    }

    /// One archiver attempt (history files first), then one maintenance round.
    fn step(&mut self) {
        let current = self.status.timeline.unwrap();
        let next = self.ready.iter().min_by_key(|name| (name.len(), *name)).cloned();
        let next = next.unwrap_or_else(|| format!("{current:08X}00000000{:08X}", self.status.archived_count));
        if self.is_down || self.archive.contains(&next) {
            self.status.failed_count += 1;
            self.status.failing_file = Some(next);
        } else {
            self.status.archived_count += 1;
            self.status.failing_file = None;
            self.ready.remove(&next);
            self.archive.insert(next);
        }
        self.status.unconfirmed_files.clear();
        if self.status.confirmed.as_ref().is_none_or(|confirmed| confirmed.timeline != current) {
            self.status.find_unconfirmed_files(current, &self.ancestors, 1 << 24);
        }
        let candidates = self.status.unconfirmed_files.iter().chain(&self.status.failing_file);
        self.status.queued_files = candidates.filter(|name| self.ready.contains(*name)).cloned().collect();
        let action = self.state.decide(&self.status);
        match &action {
            ArchiveAction::Nothing => {}
            ArchiveAction::Enqueue(names) => {
                let is_done = |name: &String| *name == history(current) && self.archive.contains(name);
                self.ready.extend(names.iter().filter(|name| !is_done(name)).cloned());
            }
            ArchiveAction::Dequeue(name) => _ = self.ready.remove(name),
            ArchiveAction::SaveProgress(confirmed) => self.status.confirmed = Some(confirmed.clone()),
        }
        if self.state.on_success(&action, &[]) > 0
            && let ArchiveAction::Dequeue(name) = action
        {
            self.skipped.push(name);
        }
    }

    fn steps(&mut self, count: u32) {
        (0..count).for_each(|_| self.step());
    }

    fn has_histories(&self, mut timelines: std::ops::RangeInclusive<u32>) -> bool {
        self.status.confirmed.as_ref().unwrap().timeline == *timelines.end()
            && timelines.all(|timeline| self.archive.contains(&history(timeline)))
    }
}

#[test]
fn wal_of_earlier_timelines_not_known_to_be_archived_is_archived_after_promotion() {
    let mut sim = SimulatedArchive::primary(9, 6, Some("000000060000000000000003"));
    sim.ancestors = vec![(6, Lsn(0x0600_0000)), (8, Lsn(0x0710_0000))];
    sim.steps(20);
    assert!(sim.has_histories(7..=9));
    for segment in ["000000060000000000000004", "000000060000000000000005", "000000080000000000000006"] {
        assert!(sim.archive.contains(segment), "{segment}");
    }
    assert!(!sim.archive.contains("000000080000000000000007"), "the primary archives this segment itself");
}

#[test]
fn many_timelines_are_enqueued_in_batches() {
    let mut sim = SimulatedArchive::primary(200, 2, None);
    sim.step();
    assert!(sim.ready.len() <= BATCH_SIZE + 1, "{:?}", sim.ready);
    sim.steps(400);
    assert!(sim.has_histories(3..=200));
}

#[test]
fn duplicates_are_skipped_and_archiving_continues() {
    let mut sim = SimulatedArchive::primary(9, 6, None);
    let partial = "00000006000000000000000A.partial".to_owned();
    sim.ready.insert(partial.clone());
    sim.archive = [history(7), history(8), partial.clone()].into();
    sim.steps(200);
    assert!(sim.has_histories(7..=9));
    assert_eq!(sim.skipped.iter().collect::<BTreeSet<_>>(), [&history(7), &history(8), &partial].into());
    assert!(sim.ready.is_empty());
}

#[test]
fn nothing_is_skipped_during_an_archive_outage() {
    let mut sim = SimulatedArchive::primary(9, 6, None);
    sim.is_down = true;
    sim.steps(100);
    assert!(!sim.has_histories(7..=9) && sim.skipped.is_empty());
    sim.is_down = false;
    sim.steps(60);
    assert!(sim.has_histories(7..=9) && sim.skipped.is_empty());
}

#[test]
fn archive_progress_is_saved_and_parsed_back() {
    let confirmed = ArchiveProgress { timeline: 7, segment: Some("00000007000000000000000A".to_owned()) };
    assert!(confirmed.save_sql().contains("'7 00000007000000000000000A@'"));
    assert_eq!(ArchiveProgress::parse("7 00000007000000000000000A@123"), Some(confirmed));
    assert_eq!(ArchiveProgress::parse("7 @123"), Some(ArchiveProgress { timeline: 7, segment: None }));
    assert_eq!(ArchiveProgress::parse(""), None);
}
