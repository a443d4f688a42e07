//! Finds the member that `restore --status` and `restore --undo` are meant for. An older agent tells nobody of its restore.

use regent_client::StatusCode;
use regent_core::MemberId;
use regent_core::backup::{RestoreStatus, UpgradeStep};
use regent_core::view::{ClusterView, MemberView};

use crate::client::Client;
use crate::failure::Failure;

/// What the database members say about their last restores.
#[derive(Default)]
pub(super) struct LastRestores<'v> {
    statuses: Vec<(&'v MemberView, RestoreStatus)>,
    /// Each of these may be running a restore.
    silent: Vec<&'v MemberView>,
}

impl<'v> LastRestores<'v> {
    pub(super) async fn ask(client: &Client, view: &'v ClusterView) -> Self {
        let mut found = Self::default();
        for member in view.members.iter().filter(|member| !member.id.is_source() && !member.database_address.is_empty()) {
            let reply = client.get_raw(&member.api_address, "/restore").await.ok();
            if reply.as_ref().is_some_and(|reply| reply.status == StatusCode::NOT_FOUND) {
                continue;
            }
            match reply.filter(|reply| reply.status.is_success()).and_then(|reply| serde_json::from_slice(&reply.body).ok()) {
                Some(status) => found.statuses.push((member, status)),
                None => found.silent.push(member),
            }
        }
        found
    }

    /// The member that runs a restore, or else the one whose restore ended last.
    pub(super) fn newest(&self) -> Result<Option<&'v MemberView>, Failure> {
        match self.statuses.iter().max_by_key(|(_, status)| (!status.over, status.ended_ms)) {
            Some((member, _)) => Ok(Some(member)),
            None => self.require_all_answers().map(|()| None),
        }
    }

    /// The member that runs a restore, or else `holder`, which kept the data that the last restore replaced.
    pub(super) fn to_undo(&self, holder: Option<&'v MemberView>) -> Result<Option<&'v MemberView>, Failure> {
        if let Some((member, _)) = self.statuses.iter().find(|(_, status)| !status.over) {
            return Ok(Some(member));
        }
        // The cluster still names the holder after `--done`.
        let still_holds = |id: MemberId| self.statuses.iter().any(|(member, status)| member.id == id && status.kept);
        if holder.is_some_and(|holder| still_holds(holder.id)) {
            return Ok(holder);
        }
        self.require_all_answers()?;
        // A partitioned member may have named `holder`, without knowing of the last swap.
        let has_swapped = |status: &RestoreStatus| status.error.is_empty() && status.upgrade != Some(UpgradeStep::Rehearse);
        let last = self.statuses.iter().filter(|(_, status)| has_swapped(status)).max_by_key(|(_, status)| status.ended_ms);
        Ok(last.filter(|(_, status)| status.kept).map(|(member, _)| *member).or(holder))
    }

    pub(super) fn require_all_answers(&self) -> Result<(), Failure> {
        if self.silent.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = self.silent.iter().map(|member| member.name.as_str()).collect();
        Err(Failure::OutcomeUnknown(format!(
            "no answer from {}: an agent older than 0.13 continues a restore that was started there when it returns. Repeat \
             this command until it answers, or remove the member",
            names.join(", ")
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> [MemberView; 3] {
        [1, 2, 3].map(|id| MemberView { id: MemberId(id), name: format!("db{id}"), ..MemberView::default() })
    }

    fn ended(ended_ms: u64, kept: bool) -> RestoreStatus {
        RestoreStatus { over: true, ended_ms, kept, ..RestoreStatus::default() }
    }

    fn name(found: Result<Option<&MemberView>, Failure>) -> Result<Option<&str>, u8> {
        found.map(|member| member.map(|member| member.name.as_str())).map_err(|failure| failure.exit_code())
    }

    #[test]
    fn status_is_that_of_the_running_or_else_the_newest_restore() {
        let [db1, db2, db3] = &members();
        let mut last = LastRestores { statuses: vec![(db1, ended(20, true)), (db2, ended(10, false))], silent: Vec::new() };
        assert_eq!(name(last.newest()), Ok(Some("db1")));
        last.statuses.push((db3, RestoreStatus::default()));
        assert_eq!(name(last.newest()), Ok(Some("db3")));
        assert_eq!(name(last.to_undo(Some(db1))), Ok(Some("db3")));
    }

    #[test]
    fn undo_finds_a_restore_that_the_view_has_missed() {
        let [db1, db2, _] = &members();
        let last = LastRestores { statuses: vec![(db1, ended(10, false)), (db2, ended(20, true))], silent: Vec::new() };
        assert_eq!([None, Some(db1)].map(|holder| name(last.to_undo(holder))), [Ok(Some("db2")); 2]);
    }

    #[test]
    fn silence_is_not_taken_for_no_restore() {
        let [db1, db2, _] = &members();
        let silent = |statuses| LastRestores { statuses, silent: vec![db2] };
        assert_eq!(name(LastRestores::default().to_undo(None)), Ok(None));
        assert_eq!(name(silent(Vec::new()).newest()), Err(5));
        assert_eq!(name(silent(Vec::new()).to_undo(None)), Err(5));
        assert_eq!(name(silent(vec![(db1, ended(10, false))]).to_undo(Some(db1))), Err(5), "its data were deleted");
        assert_eq!(name(silent(vec![(db1, ended(10, true))]).to_undo(Some(db1))), Ok(Some("db1")));
    }
}
