//! TLS between the servers of members.
//!
//! ```text
//!   regent_tls.conf    read before the user's settings; holds the member's certificate where those say nothing of TLS, else nothing
//!   pg_hba.conf        members come by TLS only, once all agents verify
//! ```
//!
//! A primary proves its identity twice: by the certificate that its agent publishes, and by knowing the password's verifier,
//! bound to that certificate. The second proof also works with any user-supplied certificate.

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

/// The name of no file. Without one the library looks into the home directory that its process was started with, and fails where that is
/// another user's.
const NO_CERTIFICATE: &str = "sslcert=regent-none";

/// The first major version whose libpq can insist on how it proves the password.
const KNOWS_REQUIRE_AUTH: u32 = 16;

/// What is said of TLS, by whom, and what the files hold.
const SAID: &str = "SELECT \
    (SELECT count(*) > 0 FROM pg_settings WHERE name IN ('ssl', 'ssl_cert_file', 'ssl_key_file') AND source <> 'default' \
       AND coalesce(sourcefile, '') !~ '/regent_tls[.]conf$')::text AS by_people, \
    (pg_read_file('regent.conf', 0, 65536, true) LIKE '%regent_tls.conf%')::text AS included, \
    coalesce(pg_read_file('regent_tls.conf', 0, 4096, true), '') AS text";

/// The lines of the file for a server that shows the member's own certificate.
fn own_lines() -> String {
    let [chain, key] = replication_tls::POSTGRES_FILES;
    format!("ssl = on\nssl_cert_file = '{chain}'\nssl_key_file = '{key}'\n")
}

/// For libpq of the server's `major`: how the server of `member` is reached, with the file `anchors` that holds what verifies it.
pub(super) fn words(config: &Config, major: u32, member: Option<MemberId>, anchors: &Path) -> String {
    let trust = member.map(|member| config.wire.trust(member)).unwrap_or_default();
    let root = anchors.display().to_string().replace('\\', "\\\\").replace('\'', "\\'");
    let mode = match (trust.tls, trust.verified) {
        (true, true) => format!("verify-ca sslrootcert='{root}'"),
        (true, false) => "require".to_owned(),
        (false, _) => "prefer".to_owned(),
    };
    let proof = match trust.binds {
        true => " channel_binding=require",
        // Else libpq tells the password to whoever asks for it. Outside of the cluster the rules are people's.
        false if major >= KNOWS_REQUIRE_AUTH && member.is_some_and(|member| !member.is_outside()) => {
            " require_auth=scram-sha-256"
        }
        false => "",
    };
    format!("sslmode={mode} {NO_CERTIFICATE}{proof}")
}

// === impl Postgres ===

impl Postgres {
    /// Has the running server show the member's own certificate, unless people have said something of TLS.
    pub(super) async fn offer_tls(&self, host: &dyn Host, call: Call) -> Result<(), EngineError> {
        let Some(own) = self.config.wire.certificate() else { return Ok(()) };
        let target = self.status.target().clone();
        let mut session = target.connect(call).await?;
        let said = session.row(SAID).await?;
        let wanted = if said.flag("by_people") { String::new() } else { own_lines() };
        if said.flag("included") && said.text("text") == wanted {
            return Ok(());
        }
        self.config.wire.renew(host, EngineKind::Postgres, own).await?;
        let mut files = vec![FileContent { path: settings::TLS_FILE.into(), text: wanted }];
        if !said.flag("included") {
            files.push(settings::main_text());
        }
        replication_tls::write(host, files).await?;
        self.reload(&mut session).await?;
        self.control.target().barrier(&call).await
    }

    pub(super) async fn renew_certificate_now(&self, host: &dyn Host, new: Certificate, call: Call) -> Result<(), EngineError> {
        self.config.wire.renew(host, EngineKind::Postgres, new).await?;
        let target = self.status.target().clone();
        let mut session = target.connect(call).await?;
        self.reload(&mut session).await
    }

    pub(super) async fn demand_tls_now(&self, host: &dyn Host, demand: bool, call: Call) -> Result<(), EngineError> {
        if self.config.wire.demands() == Some(demand) {
            return Ok(());
        }
        let door = self.door(&call).await?;
        if !door.is_known(&self.config) {
            return Err(call.error(Fault::Refused, "the custom client rules are not loaded yet"));
        }
        replication_tls::write(host, vec![door.rules(&self.config, demand)]).await?;
        let target = self.status.target().clone();
        let mut session = target.connect(call).await?;
        self.reload(&mut session).await?;
        self.config.wire.set_demands(demand);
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
    fn a_primary_is_reached_by_all_that_it_can_prove() {
        let config = config(&[]);
        let said = |told: Option<ServerTls>| {
            config.wire.learn(MemberId(1), told);
            words(&config, 15, Some(MemberId(1)), Path::new("/data/it's.pem"))
        };
        let tls = ServerTls { known: true, speaks: true, binds: true, anchors: "x".to_owned(), ..ServerTls::default() };
        assert_eq!(
            said(Some(tls.clone())),
            r"sslmode=verify-ca sslrootcert='/data/it\'s.pem' sslcert=regent-none channel_binding=require"
        );
        assert_eq!(
            said(Some(ServerTls { anchors: String::new(), ..tls.clone() })),
            "sslmode=require sslcert=regent-none channel_binding=require"
        );
        assert_eq!(said(Some(ServerTls { speaks: false, ..tls })), "sslmode=prefer sslcert=regent-none");
        assert_eq!(said(None), "sslmode=prefer sslcert=regent-none");
        let plain = |member| words(&config, 16, member, Path::new("x"));
        assert_eq!(plain(Some(MemberId(1))), "sslmode=prefer sslcert=regent-none require_auth=scram-sha-256");
        assert_eq!(plain(Some(MemberId::OUTSIDE)), "sslmode=prefer sslcert=regent-none", "its rules are people's");
    }

    #[test]
    fn members_are_let_in_by_tls_only_once_it_is_demanded() {
        let lines =
            |demand| hba::rules(demand, hba::Clients::ByPassword).text.lines().filter(|line| line.starts_with("hostssl")).count();
        assert_eq!((lines(true), lines(false)), (2, 0));
    }
}
