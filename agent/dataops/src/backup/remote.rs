//! Selects and authenticates the member from which a dedicated backup host copies the database.

use std::time::Duration;

use anyhow::Context as _;
use regent_archive::Agent;
use regent_core::backup::backup_member;
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId, Reason, ServerTls};
use regent_engine::{Authority, Donor};
use regent_node::config::Config;
use regent_node::external::split_address;
use regent_node::server::temporary::TemporaryServer;

/// Lifetime of the local TLS relay's certificate. It must outlast the longest copy.
const RELAY_CERT_VALIDITY: Duration = Duration::from_secs(31 * 24 * 3600);

/// Selects the member to copy from: a healthy replica, or else the primary. Also returns the member ID under which the backup
/// host logs in. `me` is the ID of the backup host, which is a witness.
pub(super) fn select_donor(view: &ClusterView, engine: EngineKind, me: MemberId) -> anyhow::Result<(Donor, MemberId)> {
    let chosen = backup_member(view).filter(|id| !id.is_source());
    let member = view.members.iter().find(|member| Some(member.id) == chosen);
    let member = member.with_context(|| Reason::NotReady.tag("no member can serve a copy: see `regentctl list`"))?;
    let (host, port) = split_address(&member.database_address)?;
    // A witness has no replication role in PostgreSQL, so use the donor's. All replication roles have the same password.
    let login = if engine == EngineKind::Postgres { member.id } else { me };
    Ok((Donor { member: member.id, host, port, bytes: None, keeps_log: true, stream: None }, login))
}

/// Makes the copy verify the donor's certificate, which the local agent has learned over mutual TLS.
pub(super) async fn trust_donor(server: &TemporaryServer, config: &Config, me: MemberId, donor: &Donor) -> anyhow::Result<()> {
    let servers = Agent::new(config.listen.host, config.listen.api)?.site().await?.servers;
    let is_donor = |address: &str| split_address(address).is_ok_and(|(host, port)| host == donor.host && port == donor.port);
    let (_, tls) = servers.into_iter().find(|(address, _)| is_donor(address)).with_context(|| {
        Reason::NotReady.tag(format!(
            "the agent here does not know the server certificate of {} yet: restart the agent if backup.member is new",
            donor.host
        ))
    })?;
    let repl_tls = server.engine().replication_tls();
    repl_tls.set_peer(donor.member, Some(tls));
    if config.engine == EngineKind::Mysql {
        // The clone plugin cannot pin a certificate, so it connects through a local TLS relay. Issue the relay's certificate.
        let authority = Authority::ephemeral()?;
        repl_tls.set_certificate(authority.issue(&["127.0.0.1".to_owned()], RELAY_CERT_VALIDITY)?);
        repl_tls
            .set_peer(me, Some(ServerTls { known: true, anchors: authority.certificate().to_owned(), ..ServerTls::default() }));
    }
    Ok(())
}
