//! The earliest recovery time of a base backup. It uses the primary's clock, because the backup host's clock may differ.

use std::time::Duration;

use anyhow::bail;
use jiff::Timestamp;
use regent_archive::{Agent, Manifest, has};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{MemberId, Position};
use regent_node::clock::instant;
use regent_node::config::Config;
use regent_node::state::backup_status;
use tokio::time::{Instant, sleep};

/// Between two questions.
const AGAIN: Duration = Duration::from_millis(500);
/// A primary that serves holds within this what a replica had received from it, and its agent says so.
const HOLDS: Duration = Duration::from_secs(120);
/// So long one is waited for where there is no primary. Nothing more is written then, and this machine's clock is as good as any.
const COMES: Duration = Duration::from_secs(60);

/// What a primary says of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PositionCheck {
    /// It held all of it at this instant of its own clock, or within the answer to that question.
    Held(MemberId, Timestamp),
    /// Not yet; or never, where a failover has left some of it out.
    Lacks,
    /// It may write on, by a clock that nobody here can read: its agent does not answer, or that one's server.
    Silent,
    /// There is no primary.
    Nobody,
}

/// The part of a manifest that says when and by whom a copy at `position` was taken.
pub(super) async fn manifest_at(config: &Config, position: Position) -> anyhow::Result<Manifest> {
    let at = held_at(config, &position).await?;
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await.ok();
    Ok(Manifest {
        member: config.member.name.clone(),
        promotion: view.and_then(|view| super::identity::promotions(&view).next_back()),
        schedule: config.backup.as_ref().map(|backup| backup.at.clone().unwrap_or_default()),
        ..Manifest::new(config.engine, position, at)
    })
}

/// An instant at which the primary surely held all of `position`.
///
/// # Errors
/// It does not, after a long time: nobody could go on from such a copy. Or its agent does not tell.
async fn held_at(config: &Config, position: &Position) -> anyhow::Result<Timestamp> {
    let agent = Agent::new(config.listen.host, config.listen.api)?;
    // Where a new primary's clock is behind, the store counts on from the old one's.
    let known = backup_status::read(config.exchange()).and_then(|told| instant(told.stored_ms?)).unwrap_or(Timestamp::UNIX_EPOCH);
    let (began, mut heard, mut first) = (Instant::now(), Instant::now(), None);
    loop {
        let told = ask(&agent, position).await;
        if told != PositionCheck::Nobody {
            heard = Instant::now();
        }
        match (told, first) {
            // Asked after it had said so.
            (PositionCheck::Held(member, at), Some((before, since))) if member == before && at > since => {
                return Ok(at.max(known));
            }
            (PositionCheck::Held(member, at), Some((before, _))) if member != before => first = Some((member, at)),
            (PositionCheck::Held(member, at), None) => first = Some((member, at)),
            (PositionCheck::Held(..), Some(_)) if began.elapsed() > HOLDS => {
                bail!("the primary's agent reports no fresh server status")
            }
            (PositionCheck::Lacks, _) if began.elapsed() > HOLDS => bail!(
                "the primary lacks transactions of the copy ({position}): a failover discarded them, so the archive does not \
                 continue from it"
            ),
            (PositionCheck::Silent, _) if began.elapsed() > HOLDS => bail!(
                "the primary's agent does not report its position, and only its clock can date the backup: its API \
                 (`listen.api`) must be reachable from here"
            ),
            (PositionCheck::Nobody, _) if heard.elapsed() > COMES => return Ok(Timestamp::now().max(known)),
            _ => {}
        }
        sleep(AGAIN).await;
    }
}

/// Only a member's own agent says when it has asked its server.
async fn ask(agent: &Agent, position: &Position) -> PositionCheck {
    // Who does not answer has not said that there is none.
    let Ok(view) = agent.cluster().await else { return PositionCheck::Silent };
    let Some(primary) = primary(&view) else { return PositionCheck::Nobody };
    let Ok(agent) = Agent::at(&primary.api_address) else { return PositionCheck::Silent };
    agent.cluster().await.map_or(PositionCheck::Silent, |view| told(&view, position, Timestamp::now()))
}

/// A server outside, which has no agent, is none.
fn primary(view: &ClusterView) -> Option<&MemberView> {
    view.members.iter().find(|member| Some(member.id) == view.primary && !member.id.is_outside())
}

fn told(view: &ClusterView, position: &Position, now: Timestamp) -> PositionCheck {
    let Some(primary) = primary(view) else { return PositionCheck::Nobody };
    match &primary.held {
        None => PositionCheck::Silent,
        Some(held) if !has(held, position) => PositionCheck::Lacks,
        // An older agent does not tell when.
        Some(_) => PositionCheck::Held(primary.id, primary.held_ms.and_then(instant).unwrap_or(now)),
    }
}

#[cfg(test)]
mod tests {
    use regent_core::view::MemberView;

    use super::*;

    #[test]
    fn a_copy_counts_from_when_the_primary_held_it_by_the_primarys_clock() {
        let at = |text: &str| Position::Mariadb(text.parse().expect("GTIDs"));
        let view = |held: Option<&str>, held_ms| {
            let primary = MemberView { id: MemberId(1), held: held.map(at), held_ms, ..MemberView::default() };
            ClusterView { primary: Some(MemberId(1)), members: vec![primary], ..ClusterView::default() }
        };
        let now = Timestamp::from_second(100).expect("an instant");
        let copy = at("0-2-110");
        // A primary that was copied itself does not name who wrote before.
        let held = view(Some("0-3-115"), Some(40_000));
        assert_eq!(told(&held, &copy, now), PositionCheck::Held(MemberId(1), Timestamp::from_second(40).expect("an instant")));
        assert_eq!(told(&view(Some("0-3-115"), None), &copy, now), PositionCheck::Held(MemberId(1), now));
        assert_eq!(told(&view(Some("0-3-109"), Some(40_000)), &copy, now), PositionCheck::Lacks);
        assert_eq!(told(&view(None, None), &copy, now), PositionCheck::Silent, "it may write on");
        assert_eq!(told(&ClusterView { primary: None, ..held }, &copy, now), PositionCheck::Nobody);
    }
}
