//! TLS between the servers of members.
//!
//! ```text
//!   regent_tls.conf    read before the user's settings; sets the member's certificate, or is empty if the user configures TLS
//!   pg_hba.conf        requires TLS for members once all agents verify certificates
//! ```
//!
//! A primary proves its identity twice: by the certificate that its agent publishes, and by SCRAM channel binding, which shows
//! that it knows the password's verifier. Channel binding also works with any user-supplied certificate.

use std::path::Path;

use regent_core::{EngineKind, MemberId};
use regent_supervisor::protocol::FileContent;

use super::session::Call;
use super::{Postgres, settings};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::replication_tls;
use crate::replication_tls::Certificate;

/// Names a nonexistent client certificate. Otherwise libpq searches the inherited home directory, and fails if another user owns
/// it.
const NO_CLIENT_CERTIFICATE: &str = "sslcert=regent-none";

/// The first major version whose libpq supports `require_auth`.
const REQUIRE_AUTH_SINCE: u32 = 16;

/// Whether the user configures TLS, whether `regent_tls.conf` is included, and its contents.
const TLS_STATE_SQL: &str = "SELECT \
    (SELECT count(*) > 0 FROM pg_settings WHERE name IN ('ssl', 'ssl_cert_file', 'ssl_key_file') AND source <> 'default' \
       AND coalesce(sourcefile, '') !~ '/regent_tls[.]conf$')::text AS by_people, \
    (pg_read_file('regent.conf', 0, 65536, true) LIKE '%regent_tls.conf%')::text AS included, \
    coalesce(pg_read_file('regent_tls.conf', 0, 4096, true), '') AS text";

/// The contents of `regent_tls.conf` for a server that presents the member's certificate.
fn tls_config() -> String {
    let [chain, key] = replication_tls::POSTGRES_FILES;
    format!("ssl = on\nssl_cert_file = '{chain}'\nssl_key_file = '{key}'\n")
}

/// The TLS and authentication options with which libpq of version `major` connects to `member`. `ca_file` verifies that server.
pub(super) fn conninfo_options(config: &Config, major: u32, member: Option<MemberId>, ca_file: &Path) -> String {
    let trust = member.map(|member| config.wire.trust(member)).unwrap_or_default();
    let root = ca_file.display().to_string().replace('\\', "\\\\").replace('\'', "\\'");
    let mode = match (trust.tls, trust.verified) {
        (true, true) => format!("verify-ca sslrootcert='{root}'"),
        (true, false) => "require".to_owned(),
        (false, _) => "prefer".to_owned(),
    };
    let auth = match trust.channel_binding {
        true => " channel_binding=require",
        // Require SCRAM, or libpq sends the password to any server that asks. External servers are exempt: the user controls
        // their authentication.
        false if major >= REQUIRE_AUTH_SINCE && member.is_some_and(|member| !member.is_source()) => " require_auth=scram-sha-256",
        false => "",
    };
    format!("sslmode={mode} {NO_CLIENT_CERTIFICATE}{auth}")
}

impl Postgres {
    /// Makes the running server present the member's certificate, unless the user has configured TLS.
    pub(super) async fn offer_tls(&self, host: &dyn Host, call: Call) -> Result<(), EngineError> {
        let Some(certificate) = self.config.wire.certificate() else { return Ok(()) };
        let target = self.status.target().clone();
        let mut session = target.connect(call).await?;
        let current = session.row(TLS_STATE_SQL).await?;
        let desired = if current.flag("by_people") { String::new() } else { tls_config() };
        if current.flag("included") && current.text("text") == desired {
            return Ok(());
        }
        self.config.wire.renew(host, EngineKind::Postgres, certificate).await?;
        let mut files = vec![FileContent { path: settings::TLS_FILE.into(), text: desired }];
        if !current.flag("included") {
            files.push(settings::main_config());
        }
        replication_tls::write(host, files).await?;
        self.reload(&mut session).await?;
        self.control.target().wait_for_postmaster(&call).await
    }

    pub(super) async fn install_certificate(&self, host: &dyn Host, new: Certificate, call: Call) -> Result<(), EngineError> {
        self.config.wire.renew(host, EngineKind::Postgres, new).await?;
        let target = self.status.target().clone();
        let mut session = target.connect(call).await?;
        self.reload(&mut session).await
    }

    pub(super) async fn require_tls(&self, host: &dyn Host, required: bool, call: Call) -> Result<(), EngineError> {
        if self.config.wire.requires_tls() == Some(required) {
            return Ok(());
        }
        let state = self.lock_hba(&call).await?;
        if !state.is_known(&self.live.desired()) {
            return Err(call.error(Fault::Refused, "the custom client rules are not loaded yet"));
        }
        replication_tls::write(host, vec![state.hba_file(&self.live.desired(), required)]).await?;
        let target = self.status.target().clone();
        let mut session = target.connect(call).await?;
        self.reload(&mut session).await?;
        self.config.wire.require_tls(required);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use regent_core::ServerTls;

    use super::super::hba;
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn connection_uses_the_strongest_available_verification() {
        let config = config(&[]);
        let options = |published: Option<ServerTls>| {
            config.wire.set_peer(MemberId(1), published);
            conninfo_options(&config, 15, Some(MemberId(1)), Path::new("/data/it's.pem"))
        };
        let tls = ServerTls { known: true, speaks: true, binds: true, anchors: "x".to_owned(), ..ServerTls::default() };
        assert_eq!(
            options(Some(tls.clone())),
            r"sslmode=verify-ca sslrootcert='/data/it\'s.pem' sslcert=regent-none channel_binding=require"
        );
        assert_eq!(
            options(Some(ServerTls { anchors: String::new(), ..tls.clone() })),
            "sslmode=require sslcert=regent-none channel_binding=require"
        );
        assert_eq!(options(Some(ServerTls { speaks: false, ..tls })), "sslmode=prefer sslcert=regent-none");
        assert_eq!(options(None), "sslmode=prefer sslcert=regent-none");
        let plain = |member| conninfo_options(&config, 16, member, Path::new("x"));
        assert_eq!(plain(Some(MemberId(1))), "sslmode=prefer sslcert=regent-none require_auth=scram-sha-256");
        assert_eq!(
            plain(Some(MemberId::SOURCE)),
            "sslmode=prefer sslcert=regent-none",
            "the source's authentication rules are user-managed"
        );
    }

    #[test]
    fn hba_uses_hostssl_only_when_tls_is_required() {
        let lines = |required| {
            hba::hba_file(required, hba::Clients::ByPassword).text.lines().filter(|line| line.starts_with("hostssl")).count()
        };
        assert_eq!((lines(true), lines(false)), (2, 0));
    }
}
