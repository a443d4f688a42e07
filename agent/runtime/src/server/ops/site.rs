//! Replication from another site, whose servers and data may have changed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_core::line::{Kin, Line};
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::{EngineKind, MemberId};
use regent_engine::{EngineError, ExternalServer, Fault, Upstream};
use regent_node::external::ExternalPrimary;
use regent_supervisor::protocol::{Ask, Done, Job};
use tokio::time::{Instant, sleep};

use super::{ASK_PRIMARY, Operator, SHORT};

const FOLLOW: &str = "follow";
/// Said by a member of a site that was declared lost or has served alone, and was closed when both met again.
const KEPT: &str = "it may hold acknowledged writes that the other site never received: nothing was changed. To \
     discard them: `regentctl reinit MEMBER`. To keep them: stop the other site permanently, then `regentctl take-over --lost \
     --to MEMBER`";
/// Between two looks at a server there.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// A replica there has applied within this what its primary held.
const CATCHES_UP: Duration = Duration::from_secs(60);
/// What the site's primary lacks for so long was lost there. Before that a commit may only wait for its replicas.
const LOST: Duration = Duration::from_secs(20);

// === impl Operator ===

impl Operator {
    /// The other site, while this cluster follows one.
    pub(super) fn site(&self) -> Option<&ExternalPrimary> {
        self.shared.outside.as_ref().filter(|outside| outside.is_site() && self.state.borrow().stands_by())
    }

    /// Whose data that site has by now.
    fn line_there(&self, site: &ExternalPrimary) -> Option<Line> {
        site.line_there(&self.state.borrow())
    }

    /// What the data of this member are to those.
    fn kin(&self, site: &ExternalPrimary) -> Kin {
        site.kin(&self.state.borrow())
    }

    /// Before anything is compared: the server holds a part of what the site has, as far as that can be known without it.
    pub(super) async fn compare_lines(&self, site: &ExternalPrimary) -> Result<(), EngineError> {
        let kin = self.kin(site);
        if kin == Kin::Near && self.was_kept(site).await? {
            return Ok(());
        }
        let parted = match kin {
            Kin::Near => {
                let why = "its data have diverged from a later primary of the other site";
                EngineError::new(FOLLOW, Fault::Diverged, why)
            }
            Kin::Past => {
                let why = "the other site was restored to another point in time: recloning from it";
                EngineError::new(FOLLOW, Fault::Diverged, why)
            }
            Kin::Strange => strange(FOLLOW),
        };
        // Its receiver may have come back there by itself.
        if let Err(error) = self.engine.freeze(self.shared.host(), None, SHORT).await {
            tracing::warn!(%error, "The server may still be replicating from the other site");
        }
        Err(parted)
    }

    /// The next source at the other site must hold all that came from the one before it: else histories would look as if they had parted.
    pub(super) async fn change_source(&self, site: &ExternalPrimary, upstream: &Upstream) -> Result<(), EngineError> {
        // PostgreSQL's receiver waits for a source that is behind it.
        if site.is_followed() || self.engine.kind() == EngineKind::Postgres {
            return Ok(());
        }
        let held = self.engine.freeze(self.shared.host(), None, SHORT).await?.position;
        let address = format!("{}:{}", upstream.host, upstream.port);
        let Some(source) = self.engine.outside(&site.reach_at(&*self.engine, &address)?) else { return Ok(()) };
        let until = Instant::now() + SHORT;
        while !source.look(SHORT).await?.position.contains(&held) {
            if Instant::now() < until {
                sleep(LOOK_AGAIN).await;
                continue;
            }
            let is_lost = !self.outside()?.look(SHORT).await?.position.contains(&held);
            return Err(if site.lacks(is_lost) > LOST {
                EngineError::new(
                    FOLLOW,
                    Fault::Diverged,
                    format!("the other site has lost a part of {held}, which this member holds"),
                )
            } else {
                let lacks = format!("{address} lacks transactions received from the previous upstream server: retrying shortly");
                EngineError::new(FOLLOW, Fault::Refused, lacks)
            });
        }
        site.lacks(false);
        Ok(())
    }

    /// Whether all that this member holds was kept there, where it was away for more than one change of primary: MariaDB's servers give the
    /// numbers of what they lost again. Asked before anything of the newest primary comes.
    async fn was_kept(&self, site: &ExternalPrimary) -> Result<bool, EngineError> {
        let Some((held, now)) = site.line().zip(self.line_there(site)) else { return Ok(true) };
        let (before, newest) = (held.known.1, now.known.1);
        if self.engine.kind() != EngineKind::Mariadb || site.is_joined() || held.served != now.served || newest <= before.next() {
            return Ok(true);
        }
        let mine = self.engine.status(SHORT).await?.position;
        let told = site.beginnings().await;
        let silent = || EngineError::new(FOLLOW, Fault::Refused, "no agent of the other site reports its promotion history");
        Ok(told.ok_or_else(silent)?.kept(before, &mine))
    }

    /// Of whom a copy is made. Of another site it is the replica that members receive from: the primary is ahead of it. It holds all that this
    /// member ever wrote, for servers of MySQL's family pass over what bears their own number.
    pub(super) async fn donor_outside(&self, (host, port): (&str, u16)) -> Result<Box<dyn ExternalServer>, EngineError> {
        let primary = self.outside()?;
        let Some(site) = self.site().filter(|_| self.engine.kind() != EngineKind::Postgres) else { return Ok(primary) };
        let wanted = primary.look(SHORT).await?.position;
        let place = site.reach_at(&*self.engine, &format!("{host}:{port}"))?;
        let Some(donor) = self.engine.outside(&place) else { return Ok(primary) };
        let until = Instant::now() + CATCHES_UP;
        while !donor.look(SHORT).await?.position.contains(&wanted) {
            if Instant::now() > until {
                let why = format!("{host}:{port} of the other site lags behind its primary: retrying shortly");
                return Err(EngineError::new("copy", Fault::Refused, why));
            }
            sleep(LOOK_AGAIN).await;
        }
        Ok(donor)
    }

    /// PostgreSQL's data come with the mark of the other cluster. An older supervisor leaves it there until this agent has claimed them: if that
    /// one was killed before, they would be refused at each start, and with them each new copy.
    pub(super) fn see_supervisor(&self, donor: MemberId) -> Result<(), EngineError> {
        let is_marked = donor.is_outside() && self.site().is_some() && self.engine.kind() == EngineKind::Postgres;
        if !is_marked || self.shared.disowns.load(Ordering::Relaxed) {
            return Ok(());
        }
        let why = "the supervisor of this member is older than its agent, and cannot clone from another site: restart it first (on \
             Kubernetes: delete the pod)";
        Err(EngineError::new("copy", Fault::Refused, why))
    }

    /// Whose data a copy of `donor`'s will be; `None` where this cluster follows no other, or nobody knows.
    ///
    /// # Errors
    /// The donor, another member, holds data that do not count any more. Or the site is another cluster, whose data may replace nobody's.
    pub(super) async fn line_of(&self, donor: MemberId) -> Result<Option<Line>, EngineError> {
        let Some(site) = self.site() else { return Ok(None) };
        if self.kin(site) == Kin::Strange {
            return Err(strange("copy"));
        }
        let may_replace = site.may_replace(&self.state.borrow());
        if !may_replace && !self.is_empty().await {
            return Err(EngineError::new("copy", Fault::Foreign, KEPT));
        }
        let now = self.line_there(site);
        if donor.is_outside() {
            return Ok(now);
        }
        let told = self.shared.consensus().call(donor, PeerRequest::MemberStatus, ASK_PRIMARY).await;
        let held = if let Ok(PeerReply::Member(view)) = told { view.line.map(|line| *line) } else { None };
        match held.as_ref().zip(now).is_none_or(|(held, now)| held.kin(&now) == Kin::Near) {
            true => Ok(held),
            false => {
                Err(EngineError::new("copy", Fault::Refused, format!("{donor} must itself be recloned from the other site")))
            }
        }
    }

    /// Whether the data directory is. While a server runs on it nobody looks.
    async fn is_empty(&self) -> bool {
        let found = self.shared.host().ask(Ask::Run(Job::Inspect), SHORT).await;
        matches!(found, Ok(Done::Inspected { empty: true, .. }))
    }

    /// What parted from the other site is copied anew, but for what people may rely on.
    pub(super) fn or_kept(&self, primary: MemberId, error: EngineError) -> EngineError {
        let parted = error.fault == Fault::Diverged && primary.is_outside();
        match self.site().is_some_and(|site| parted && !site.may_replace(&self.state.borrow())) {
            true => EngineError::new(FOLLOW, Fault::Foreign, format!("{KEPT} ({})", error.detail)),
            false => error,
        }
    }

    pub(super) async fn keep_line(&self, line: Option<Line>) {
        if let Some(site) = self.site() {
            site.keep_line(line).await;
        }
    }

    /// Whether what this member holds is of another life than what the site has: then a rewind helps nobody.
    pub(super) fn is_of_the_past(&self) -> bool {
        self.site().is_some_and(|site| self.kin(site) != Kin::Near)
    }
}

/// What this member holds may be all that is left of what people had.
fn strange(doing: &'static str) -> EngineError {
    let why = "another cluster answers at the address of the source site: nothing was changed. Correct `move_in.site`, or run \
         `regentctl reinit MEMBER` to use that cluster's data";
    EngineError::new(doing, Fault::Foreign, why)
}
