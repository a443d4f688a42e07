use regent_core::position::Lsn;

use super::super::progress::BATCH;
use super::*;

/// An archive that overwrites nothing, and the archiver before it.
#[derive(Default)]
struct SimulatedArchive {
    look: ArchiverStatus,
    ancestors: Vec<(u32, Lsn)>,
    ready: BTreeSet<String>,
    archive: BTreeSet<String>,
    is_away: bool,
    memory: Memory,
    left_out: Vec<String>,
}

fn history(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}

impl SimulatedArchive {
    fn primary(own: u32, timeline: u32, segment: Option<&str>) -> Self {
        let known = Some(ArchiveProgress { timeline, segment: segment.map(str::to_owned) });
        let look = ArchiverStatus { own: Some(own), known, ..ArchiverStatus::default() };
        Self { look, ready: [history(own)].into(), ..Self::default() }
    }

    /// One attempt of the archiver, histories first, then one look of ours.
    fn step(&mut self) {
        let own = self.look.own.unwrap();
        let next = self.ready.iter().min_by_key(|name| (name.len(), *name)).cloned();
        let next = next.unwrap_or_else(|| format!("{own:08X}00000000{:08X}", self.look.archived));
        if self.is_away || self.archive.contains(&next) {
            self.look.failed += 1;
            self.look.failing = Some(next);
        } else {
            self.look.archived += 1;
            self.look.failing = None;
            self.ready.remove(&next);
            self.archive.insert(next);
        }
        self.look.gap.clear();
        if self.look.known.as_ref().is_none_or(|known| known.timeline != own) {
            self.look.find_gap(own, &self.ancestors, 1 << 24);
        }
        let in_question = self.look.gap.iter().chain(&self.look.failing);
        self.look.ready = in_question.filter(|name| self.ready.contains(*name)).cloned().collect();
        let act = self.memory.decide(&self.look);
        match &act {
            ArchiveAction::Nothing => {}
            ArchiveAction::Offer(names) => {
                let is_done = |name: &String| *name == history(own) && self.archive.contains(name);
                self.ready.extend(names.iter().filter(|name| !is_done(name)).cloned());
            }
            ArchiveAction::Withdraw(name) => _ = self.ready.remove(name),
            ArchiveAction::Know(known) => self.look.known = Some(known.clone()),
        }
        if self.memory.done(&act, &[]) > 0
            && let ArchiveAction::Withdraw(name) = act
        {
            self.left_out.push(name);
        }
    }

    fn steps(&mut self, many: u32) {
        (0..many).for_each(|_| self.step());
    }

    fn has(&self, mut timelines: std::ops::RangeInclusive<u32>) -> bool {
        self.look.known.as_ref().unwrap().timeline == *timelines.end()
            && timelines.all(|timeline| self.archive.contains(&history(timeline)))
    }
}

#[test]
fn after_a_promotion_the_archive_gets_all_that_it_is_not_known_to_have() {
    let mut world = SimulatedArchive::primary(9, 6, Some("000000060000000000000003"));
    world.ancestors = vec![(6, Lsn(0x0600_0000)), (8, Lsn(0x0710_0000))];
    world.steps(20);
    assert!(world.has(7..=9));
    for segment in ["000000060000000000000004", "000000060000000000000005", "000000080000000000000006"] {
        assert!(world.archive.contains(segment), "{segment}");
    }
    assert!(!world.archive.contains("000000080000000000000007"), "the primary has it as its own");
}

#[test]
fn hundreds_of_timelines_are_offered_by_and_by() {
    let mut world = SimulatedArchive::primary(200, 2, None);
    world.step();
    assert!(world.ready.len() <= BATCH + 1, "{:?}", world.ready);
    world.steps(400);
    assert!(world.has(3..=200));
}

#[test]
fn what_the_archive_has_is_left_out_and_everything_else_goes_on() {
    let mut world = SimulatedArchive::primary(9, 6, None);
    let rest = "00000006000000000000000A.partial".to_owned();
    world.ready.insert(rest.clone());
    world.archive = [history(7), history(8), rest.clone()].into();
    world.steps(200);
    assert!(world.has(7..=9));
    assert_eq!(world.left_out.iter().collect::<BTreeSet<_>>(), [&history(7), &history(8), &rest].into());
    assert!(world.ready.is_empty());
}

#[test]
fn an_archive_that_is_away_gets_everything_when_it_is_back() {
    let mut world = SimulatedArchive::primary(9, 6, None);
    world.is_away = true;
    world.steps(100);
    assert!(!world.has(7..=9) && world.left_out.is_empty());
    world.is_away = false;
    world.steps(60);
    assert!(world.has(7..=9) && world.left_out.is_empty());
}

#[test]
fn what_is_known_is_written_and_read() {
    let known = ArchiveProgress { timeline: 7, segment: Some("00000007000000000000000A".to_owned()) };
    assert!(known.sql().contains("'7 00000007000000000000000A@'"));
    assert_eq!(ArchiveProgress::read("7 00000007000000000000000A@123"), Some(known));
    assert_eq!(ArchiveProgress::read("7 @123"), Some(ArchiveProgress { timeline: 7, segment: None }));
    assert_eq!(ArchiveProgress::read(""), None);
}
