//! Clears server state that must not remain when the agent exits, because an older agent may take over.

use regent_core::MemberId;

use super::Mysql;
use super::state::State;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::Call;
use crate::replication_tls::anchors_path;

/// Whether a member of this cluster is received from, by the file that verifies it. Elsewhere anybody could listen by then, and get the
/// password: another site is far away, and the port of the agent that verifies in the receiver's place goes with that one.
fn is_members(source_ca: &str, config: &Config) -> bool {
    let others = [MemberId::OUTSIDE, config.member];
    others.iter().all(|other| anchors_path(&config.data_dir, *other).display().to_string() != source_ca)
}

impl Mysql {
    /// A channel keeps by whose certificate it verifies, and agents that know nothing of it point the channel elsewhere without a word on
    /// that: the server would refuse every later primary. See [`crate::traits::BinlogReplication::hand_on`].
    pub(super) async fn forget_certificate(&self, runs_on: bool, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let state = State::read(&mut session, call).await?;
        let Some(channel) = state.channel.filter(|channel| !channel.source_ca.is_empty()) else { return Ok(()) };
        if !channel.applier_on {
            // A change of source would discard what was received.
            return Err(call.error(Fault::Refused, "the applier is not running"));
        }
        // One that is about to stop shows its password to nobody whom it does not verify.
        let goes_on = runs_on && channel.receiver != "OFF" && is_members(&channel.source_ca, &self.config);
        let receives = if goes_on { "; START REPLICA IO_THREAD" } else { "" };
        let sql = format!("STOP REPLICA IO_THREAD; CHANGE REPLICATION SOURCE TO SOURCE_SSL_CA = ''{receives}");
        Ok(session.run(call, &sql).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn a_receiver_that_is_no_longer_verified_goes_on_from_a_member_alone() {
        let config = config(&[]);
        let other = MemberId(config.member.0 + 1);
        let goes_on = [other, config.member, MemberId::OUTSIDE]
            .map(|source| is_members(&anchors_path(&config.data_dir, source).display().to_string(), &config));
        assert_eq!(goes_on, [true, false, false]);
    }
}
