//! Clears server state that must not remain when the agent exits, because an older agent may take over.

use regent_core::MemberId;

use super::Mysql;
use super::state::State;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::Call;
use crate::replication_tls::anchors_path;

/// Whether `source_ca` shows that the receiver connects directly to a member. Only then may it resume without verification. In
/// the two other cases an impostor could get the replication password. An external source is reached over a remote network. The
/// agent's TLS relay frees its port when the agent exits, so another process could listen there.
fn is_member_ca(source_ca: &str, config: &Config) -> bool {
    let others = [MemberId::SOURCE, config.member];
    others.iter().all(|other| anchors_path(&config.data_dir, *other).display().to_string() != source_ca)
}

impl Mysql {
    /// Clears the channel's `SOURCE_SSL_CA`. An older agent would change the source without changing the CA file, and the server
    /// would then reject every later primary. See [`crate::traits::BinlogReplication::prepare_agent_handover`].
    pub(super) async fn clear_source_ca(&self, keeps_running: bool, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let state = State::read(&mut session, call).await?;
        let Some(channel) = state.channel.filter(|channel| !channel.source_ca.is_empty()) else { return Ok(()) };
        if !channel.applier_on {
            // With the applier stopped, `CHANGE REPLICATION SOURCE` would discard the relay logs.
            return Err(call.error(Fault::Refused, "the applier is not running"));
        }
        // If the server is about to stop, leave the receiver stopped, so that it sends no password to an unverified source.
        let resumes = keeps_running && channel.receiver_state != "OFF" && is_member_ca(&channel.source_ca, &self.config);
        let restart = if resumes { "; START REPLICA IO_THREAD" } else { "" };
        let sql = format!("STOP REPLICA IO_THREAD; CHANGE REPLICATION SOURCE TO SOURCE_SSL_CA = ''{restart}");
        Ok(session.run(call, &sql).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn only_the_ca_file_of_another_member_is_recognized_as_a_member_ca() {
        let config = config(&[]);
        let other = MemberId(config.member.0 + 1);
        let resumes = [other, config.member, MemberId::SOURCE]
            .map(|source| is_member_ca(&anchors_path(&config.data_dir, source).display().to_string(), &config));
        assert_eq!(resumes, [true, false, false]);
    }
}
