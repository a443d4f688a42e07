//! Selects the backup history for a recovery target when a repository has several under one cluster name. Pure.
//!
//! ```text
//!   shop/4f0c…     the first life of a cluster  ├──────────────┤ restored in place     ├ taken back: these data count again ─►
//!   shop/4f0c…-1   its second one                              ├──── replaced again ───┤
//!   shop/91ab…     another cluster of that name: a rehearsal, or one that was lost
//! ```
//!
//! The newest history is not always the current one, and a wrong choice would be noticed too late. So if two could be meant, the
//! operator must choose.

use std::collections::BTreeMap;

use jiff::Timestamp;
use regent_core::Reason;

use crate::catalogue::{Base, Catalogue, Plan, Refusal, Twice, Wish};
use crate::layout::{Founding, cluster_and_life, founding_id};

/// Whose backups are wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Whose {
    /// Those of the cluster that had this name, if there was only one at a time.
    Named,
    /// A cluster's own, by its identity; and the life whose data it has, where that is known.
    Own(String, Option<u64>),
    /// Those of one founding, whatever else there is.
    Founding(String),
}

/// What one founding has for a wish.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Which.
    pub founding: Founding,
    /// When something was stored there last, as far as is known.
    pub last: Option<Timestamp>,
    /// The way, and the copy with which it begins.
    pub found: Result<(Plan, Base), Refusal>,
    /// The instant that is wanted came twice there.
    pub twice: Option<Twice>,
}

// === impl Whose ===

impl Whose {
    /// Whether a founding may be meant. Lives behind the present one were taken back: whoever wants them names them.
    #[must_use]
    pub fn may_be(&self, founding: &str) -> bool {
        match self {
            Self::Named => true,
            Self::Own(cluster, present) => {
                let (own, life) = cluster_and_life(founding);
                own == cluster && present.is_none_or(|present| life <= present)
            }
            Self::Founding(id) => id == founding,
        }
    }

    /// Whether it is the one that is meant before all others.
    #[must_use]
    pub fn is_first(&self, founding: &str) -> bool {
        matches!(self, Self::Own(cluster, Some(life)) if founding_id(cluster, *life) == crate::fork::root(founding))
    }
}

// === impl Answer ===

impl Answer {
    /// Asks a catalogue.
    #[must_use]
    pub fn of(founding: Founding, catalogue: &Catalogue, wish: &Wish) -> Self {
        let begun = |plan: Plan| {
            let base = catalogue.bases().iter().find(|base| base.id == plan.base).cloned();
            base.map(|base| (plan, base)).ok_or_else(|| Refusal {
                why: Reason::NoBaseBackup.tag("its base backup no longer exists"),
                before: None,
                after: None,
            })
        };
        let twice = if let Wish::At(at) = wish { catalogue.twice(*at) } else { None };
        Self { founding, last: catalogue.last_seen(), found: catalogue.answer(wish).and_then(begun), twice }
    }

    /// The facts by which an operator tells backup histories apart.
    fn describe(&self) -> String {
        let version = self.found.as_ref().map(|(_, base)| format!(", version {}", base.manifest.server_version));
        let last = self.last.map(|last| format!(", last written {last}"));
        format!("{} (since {}{}{})", self.founding.id, self.founding.at, last.unwrap_or_default(), version.unwrap_or_default())
    }

    fn life(&self) -> u64 {
        cluster_and_life(&self.founding.id).1
    }
}

/// Which of these fulfils the wish.
///
/// # Errors
///
/// None does, with the nearest instants; or it could be more than one, with their names.
pub fn choose(answers: Vec<Answer>, whose: &Whose, wish: &Wish) -> Result<Answer, Refusal> {
    let mut clusters: BTreeMap<String, Vec<Answer>> = BTreeMap::new();
    for answer in answers {
        clusters.entry(cluster_and_life(&answer.founding.id).0.to_owned()).or_default().push(answer);
    }
    let life = if let Whose::Own(_, life) = whose { *life } else { None };
    let (mut found, mut refusals) = (Vec::new(), Vec::new());
    for lives in clusters.into_values() {
        let begun = lives.iter().map(|answer| answer.founding.at).min();
        let ended = lives.iter().filter_map(|answer| answer.last).max();
        let chosen = if matches!(whose, Whose::Founding(_)) { one_of(lives) } else { of_cluster(lives, life, wish) };
        match chosen {
            Ok(answer) => found.push((begun, ended, answer)),
            Err(refusal) => refusals.push(refusal),
        }
    }
    found.sort_by_key(|(begun, ..)| *begun);
    let Some((begun, _, newest)) = found.pop() else { return Err(nearest(refusals)) };
    // One that had come to its end before this one began was followed by it.
    let together: Vec<Answer> = found.into_iter().filter(|(_, ended, _)| *ended >= begun).map(|(.., answer)| answer).collect();
    if together.is_empty() { Ok(newest) } else { Err(ambiguous(together.iter().chain([&newest]))) }
}

/// The data that a cluster has come first. What they replaced, or were made of, is asked for instants and transactions that they do not
/// reach; a later life was taken back.
fn of_cluster(mut lives: Vec<Answer>, life: Option<u64>, wish: &Wish) -> Result<Answer, Refusal> {
    let newest = || lives.iter().max_by_key(|answer| (answer.last, answer.life())).map_or(0, Answer::life);
    let present = life.unwrap_or_else(newest);
    lives.retain(|answer| answer.life() == present || (answer.life() < present && *wish != Wish::Latest));
    lives.sort_by_key(Answer::life);
    match lives.iter().position(|answer| answer.life() == present && answer.found.is_ok()) {
        Some(own) => Ok(lives.swap_remove(own)),
        None => one_of(lives),
    }
}

/// The only one that can.
fn one_of(answers: Vec<Answer>) -> Result<Answer, Refusal> {
    let (mut good, bad): (Vec<Answer>, Vec<Answer>) = answers.into_iter().partition(|answer| answer.found.is_ok());
    match good.pop() {
        Some(answer) if good.is_empty() => Ok(answer),
        Some(answer) => Err(ambiguous(good.iter().chain([&answer]))),
        None => Err(nearest(bad.into_iter().filter_map(|answer| answer.found.err()).collect())),
    }
}

fn ambiguous<'a>(answers: impl Iterator<Item = &'a Answer>) -> Refusal {
    let names: Vec<String> = answers.map(Answer::describe).collect();
    let why = Reason::TargetAmbiguous
        .tag(format!("more than one backup history covers the target, select one with --founding: {}", names.join(", ")));
    Refusal { why, before: None, after: None }
}

/// One answer for all: what stands against the newest, and the instants that come nearest in any.
fn nearest(mut refusals: Vec<Refusal>) -> Refusal {
    let before = refusals.iter().filter_map(|refusal| refusal.before).max();
    let after = refusals.iter().filter_map(|refusal| refusal.after).min();
    // One without a finished backup says nothing about the others.
    let place = refusals.iter().rposition(|refusal| refusal.before.is_some() || refusal.after.is_some());
    let told = place.map(|place| refusals.swap_remove(place)).or_else(|| refusals.pop());
    let why = told.map_or_else(
        || Reason::NoBaseBackup.tag("there is no backup of these data yet: take one with `regentctl backup now`"),
        |told| told.why,
    );
    Refusal { why, before, after }
}

#[cfg(test)]
mod tests {
    use regent_core::EngineKind;
    use regent_core::position::Position;

    use super::*;
    use crate::layout::{BaseId, Manifest};

    const OWN: &str = "4f0c0000-0000-4000-8000-000000000001";
    const OTHER: &str = "91ab0000-0000-4000-8000-000000000002";

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("an instant")
    }

    /// A life of a cluster that has every instant between two seconds.
    fn life(cluster: &str, number: u64, (from, to): (i64, i64), wish: &Wish) -> Answer {
        let position = Position::empty(EngineKind::Mysql);
        let manifest = Manifest::new(EngineKind::Mysql, position.clone(), at(from));
        let base = Base { id: BaseId::new(at(from), 1), manifest, verified: None };
        let plan = Plan {
            base: base.id.clone(),
            position: position.clone(),
            pieces: Vec::new(),
            cuts: BTreeMap::new(),
            wish: wish.clone(),
            reaches: position,
        };
        let wanted = if let Wish::At(instant) = wish { *instant } else { at(to) };
        let has = (at(from)..=at(to)).contains(&wanted);
        let (before, after) = (Some(at(to)).filter(|to| *to <= wanted), Some(at(from)).filter(|from| *from >= wanted));
        let refusal = Refusal { why: "not there".to_owned(), before, after };
        let id = founding_id(cluster, number);
        let founding = Founding { cluster: "shop".to_owned(), id, engine: EngineKind::Mysql, at: at(from) };
        Answer { founding, last: Some(at(to)), found: if has { Ok((plan, base)) } else { Err(refusal) }, twice: None }
    }

    fn chosen(lives: &[(&str, u64, (i64, i64))], whose: &Whose, wish: &Wish) -> Result<String, String> {
        let answers = lives.iter().filter(|(cluster, number, _)| whose.may_be(&founding_id(cluster, *number)));
        let answers = answers.map(|(cluster, number, span)| life(cluster, *number, *span, wish)).collect();
        choose(answers, whose, wish).map(|answer| answer.founding.id).map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn a_restore_that_was_taken_back_is_not_what_everything_means() {
        // Restored at 100, taken back at 200; a first backup of what was restored is newer than all of the cluster's own.
        let lives = [(OWN, 0, (0, 300)), (OWN, 1, (110, 200))];
        for life in [Some(0), None] {
            let whose = Whose::Own(OWN.to_owned(), life);
            assert_eq!(chosen(&lives, &whose, &Wish::Latest).as_deref(), Ok(OWN));
            assert_eq!(chosen(&lives, &whose, &Wish::At(at(150))).as_deref(), Ok(OWN));
        }
        // What was taken back is there for whoever names it.
        let named = Whose::Founding(founding_id(OWN, 1));
        assert_eq!(chosen(&lives, &named, &Wish::Latest), Ok(founding_id(OWN, 1)));
    }

    #[test]
    fn restored_data_without_a_backup_are_not_replaced_by_those_that_were_given_up() {
        let whose = Whose::Own(OWN.to_owned(), Some(1));
        let before = [(OWN, 0, (0, 100))];
        assert!(chosen(&before, &whose, &Wish::Latest).is_err_and(|why| why.contains("no backup of these data")));
        assert_eq!(chosen(&before, &whose, &Wish::At(at(50))).as_deref(), Ok(OWN), "an older life goes further back");
        // Two lives had that second, for one of them was taken back in between.
        let lives = [(OWN, 0, (0, 300)), (OWN, 1, (110, 200)), (OWN, 2, (310, 400))];
        let whose = Whose::Own(OWN.to_owned(), Some(2));
        let why = chosen(&lives, &whose, &Wish::At(at(150))).expect_err("ambiguous");
        assert!(why.contains("--founding") && why.contains(&founding_id(OWN, 1)), "{why}");
        assert_eq!(chosen(&lives, &whose, &Wish::At(at(50))).as_deref(), Ok(OWN));
    }

    #[test]
    fn a_rehearsal_of_the_same_name_never_wins_over_the_clusters_own_backups() {
        let together = [(OWN, 0, (0, 300)), (OTHER, 0, (200, 290))];
        let own = Whose::Own(OWN.to_owned(), None);
        assert_eq!(chosen(&together, &own, &Wish::Latest).as_deref(), Ok(OWN));
        assert_eq!(chosen(&together, &Whose::Named, &Wish::At(at(100))).as_deref(), Ok(OWN), "only one has it");
        for wish in [Wish::Latest, Wish::At(at(250))] {
            let why = chosen(&together, &Whose::Named, &wish).expect_err("ambiguous");
            assert!(why.contains(OWN) && why.contains(OTHER), "{why}");
        }
        // A new cluster that took the place of a lost one is its successor.
        let lost = [(OWN, 0, (0, 100)), (OTHER, 0, (200, 290))];
        assert_eq!(chosen(&lost, &Whose::Named, &Wish::Latest).as_deref(), Ok(OTHER));
        assert_eq!(chosen(&lost, &Whose::Named, &Wish::At(at(50))).as_deref(), Ok(OWN));
    }

    #[test]
    fn the_nearest_instants_are_those_of_all_lives_of_a_cluster() {
        let lives = [(OWN, 0, (0, 100)), (OWN, 1, (200, 300))];
        let whose = Whose::Own(OWN.to_owned(), Some(1));
        let why = chosen(&lives, &whose, &Wish::At(at(150))).expect_err("between them");
        assert!(why.contains(&format!("{} and {}", at(100), at(200))), "{why}");
    }
}
