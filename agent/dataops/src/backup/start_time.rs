//! The earliest recovery time of a base backup. It uses the primary's clock, because the backup host's clock may differ.

use std::time::Duration;

use anyhow::bail;
use jiff::Timestamp;
use regent_archive::{Agent, Manifest, has_reached};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{MemberId, Position};
use regent_node::clock::from_unix_ms;
use regent_node::config::Config;
use regent_node::state::backup_status;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Within this time, a serving primary's agent reports a position that covers what a replica has received.
const POSITION_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait if there is no primary. Nothing is written meanwhile, so the local clock is then good enough.
const NO_PRIMARY_TIMEOUT: Duration = Duration::from_secs(60);

/// Whether the primary has reached a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PositionCheck {
    /// The timestamp is when the primary's agent sent the position query, by that agent's clock. The position may have been
    /// reached later, but before the query returned.
    Reached(MemberId, Timestamp),
    /// The primary has not reached the position. It never will if a failover discarded some of the transactions.
    Behind,
    /// Its agent or server does not respond. It may still accept writes, and its clock cannot be read.
    Unreachable,
    NoPrimary,
}

/// The part of a manifest that says when and by whom a copy at `position` was taken.
pub(super) async fn manifest_at(config: &Config, position: Position) -> anyhow::Result<Manifest> {
    let at = reached_at(config, &position).await?;
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await.ok();
    Ok(Manifest {
        member: config.member.name.clone(),
        promotion: view.and_then(|view| super::identity::promotions(&view).next_back()),
        schedule: config.backup.as_ref().map(|backup| backup.at.clone().unwrap_or_default()),
        ..Manifest::new(config.engine, position, at)
    })
}

/// A time at which the primary certainly had reached `position`.
///
/// # Errors
/// The primary stays unreachable, or stays behind `position`, so that the archived log could not be applied to the copy.
async fn reached_at(config: &Config, position: &Position) -> anyhow::Result<Timestamp> {
    let agent = Agent::new(config.listen.host, config.listen.api)?;
    // Never return a time earlier than the end of the WAL or binlog archive. If a new primary's clock is behind, archive
    // timestamps continue from the old primary's last timestamp.
    let archive_end = backup_status::read(config.exchange())
        .and_then(|status| from_unix_ms(status.stored_ms?))
        .unwrap_or(Timestamp::UNIX_EPOCH);
    let (started, mut had_primary, mut first) = (Instant::now(), Instant::now(), None);
    loop {
        let check = poll_primary(&agent, position).await;
        if check != PositionCheck::NoPrimary {
            had_primary = Instant::now();
        }
        match (check, first) {
            // Use the time of a second query. The first may have started before the position was reached, but the second
            // certainly started after.
            (PositionCheck::Reached(member, at), Some((before, since))) if member == before && at > since => {
                return Ok(at.max(archive_end));
            }
            (PositionCheck::Reached(member, at), Some((before, _))) if member != before => first = Some((member, at)),
            (PositionCheck::Reached(member, at), None) => first = Some((member, at)),
            (PositionCheck::Reached(..), Some(_)) if started.elapsed() > POSITION_TIMEOUT => {
                bail!("the primary's agent reports no fresh server status")
            }
            (PositionCheck::Behind, _) if started.elapsed() > POSITION_TIMEOUT => bail!(
                "the primary lacks transactions of the copy ({position}): a failover discarded them, so the archive does not \
                 continue from it"
            ),
            (PositionCheck::Unreachable, _) if started.elapsed() > POSITION_TIMEOUT => bail!(
                "the primary's agent does not report its position, and only its clock can date the backup: its API \
                 (`listen.api`) must be reachable from here"
            ),
            (PositionCheck::NoPrimary, _) if had_primary.elapsed() > NO_PRIMARY_TIMEOUT => {
                return Ok(Timestamp::now().max(archive_end));
            }
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Queries the primary's own agent, because no other agent reports when the position was read.
async fn poll_primary(agent: &Agent, position: &Position) -> PositionCheck {
    // A missing reply does not prove that there is no primary.
    let Ok(view) = agent.cluster().await else { return PositionCheck::Unreachable };
    let Some(primary) = primary(&view) else { return PositionCheck::NoPrimary };
    let Ok(agent) = Agent::at(&primary.api_address) else { return PositionCheck::Unreachable };
    agent.cluster().await.map_or(PositionCheck::Unreachable, |view| check_position(&view, position, Timestamp::now()))
}

/// The primary member. `None` if there is no primary, or if it is a server outside the cluster, which has no agent.
fn primary(view: &ClusterView) -> Option<&MemberView> {
    view.members.iter().find(|member| Some(member.id) == view.primary && !member.id.is_source())
}

fn check_position(view: &ClusterView, position: &Position, now: Timestamp) -> PositionCheck {
    let Some(primary) = primary(view) else { return PositionCheck::NoPrimary };
    match &primary.held {
        None => PositionCheck::Unreachable,
        Some(current) if !has_reached(current, position) => PositionCheck::Behind,
        // An agent of an older release reports no time, so fall back to the local clock.
        Some(_) => PositionCheck::Reached(primary.id, primary.held_ms.and_then(from_unix_ms).unwrap_or(now)),
    }
}

#[cfg(test)]
mod tests {
    use regent_core::view::MemberView;

    use super::*;

    #[test]
    fn backup_is_dated_by_the_primarys_clock() {
        let at = |text: &str| Position::Mariadb(text.parse().expect("GTIDs"));
        let view = |gtids: Option<&str>, read_ms| {
            let primary = MemberView { id: MemberId(1), held: gtids.map(at), held_ms: read_ms, ..MemberView::default() };
            ClusterView { primary: Some(MemberId(1)), members: vec![primary], ..ClusterView::default() }
        };
        let now = Timestamp::from_second(100).expect("a valid timestamp");
        let copy = at("0-2-110");
        // A primary that was itself cloned does not list the server IDs of earlier writers.
        let ahead = view(Some("0-3-115"), Some(40_000));
        assert_eq!(
            check_position(&ahead, &copy, now),
            PositionCheck::Reached(MemberId(1), Timestamp::from_second(40).expect("a valid timestamp"))
        );
        assert_eq!(check_position(&view(Some("0-3-115"), None), &copy, now), PositionCheck::Reached(MemberId(1), now));
        assert_eq!(check_position(&view(Some("0-3-109"), Some(40_000)), &copy, now), PositionCheck::Behind);
        assert_eq!(
            check_position(&view(None, None), &copy, now),
            PositionCheck::Unreachable,
            "an unreachable primary may still be writing"
        );
        assert_eq!(check_position(&ClusterView { primary: None, ..ahead }, &copy, now), PositionCheck::NoPrimary);
    }
}
