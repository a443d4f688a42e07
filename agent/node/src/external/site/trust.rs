//! Trust anchors for the database servers of the other site, the cluster that this one replicates from. That site's agents supply
//! the anchors, so users need to configure only the CA of those agents.
//!
//! A replica has one CA file for the whole site, so it accepts the certificate of any of those servers at all their addresses.
//! For MySQL the file covers only the upstream server. The CAs that MySQL generates share one name, so OpenSSL could pick the
//! wrong one from a file with several.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use regent_core::message::ServerStatus;
use regent_core::state::BranchPoints;
use regent_core::view::SiteView;
use regent_core::{EngineKind, ServerTls};
use tokio::time::{Instant, timeout};

use super::{REPLY_TIMEOUT, Site};

/// How often the trust anchors are fetched. `RETRY_INTERVAL` applies instead while a server's certificate is unknown, and
/// while the upstream changes: a recloned MySQL server has a new CA.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The last published TLS details, by server address.
#[derive(Default)]
pub(super) struct SiteTrust {
    published: BTreeMap<String, ServerTls>,
    fetched_at: Option<Instant>,
    /// Why the last fetch returned nothing.
    fetch_error: String,
}

/// Removes brackets, because IPv6 addresses are reported both with and without them.
fn normalize(address: &str) -> String {
    address.replace(['[', ']'], "")
}

/// Concatenates PEM certificates without duplicates.
fn bundle<'a>(anchors: impl Iterator<Item = &'a str>) -> String {
    const END: &str = "-----END CERTIFICATE-----\n";
    let all: BTreeSet<&str> = anchors.flat_map(|text| text.split_inclusive(END)).collect();
    all.into_iter().collect()
}

/// Takes the union of all replies, because some agents may not know a server's new certificate yet.
fn merge(replies: impl Iterator<Item = BTreeMap<String, ServerTls>>) -> BTreeMap<String, ServerTls> {
    let mut all: BTreeMap<String, ServerTls> = BTreeMap::new();
    for (address, mut tls) in replies.flatten().filter(|(_, tls)| tls.known) {
        let address = normalize(&address);
        if let Some(before) = all.get(&address) {
            tls.anchors = bundle([before.anchors.as_str(), tls.anchors.as_str()].into_iter());
            tls.named &= before.named;
            tls.binds &= before.binds;
        }
        all.insert(address, tls);
    }
    all
}

impl SiteTrust {
    fn is_refresh_due(&self, wanted: &BTreeSet<String>, is_switching: bool) -> bool {
        // Count a server as known if its agents publish only the certificate itself (`pin`) and no CA. A pin is unusable outside
        // its own cluster, but retrying would not change that.
        let is_known =
            |address: &String| self.published.get(address).is_some_and(|tls| !tls.anchors.is_empty() || !tls.pin.is_empty());
        let is_settled = !is_switching && !wanted.is_empty() && wanted.iter().all(is_known);
        let pause = if is_settled { REFRESH_INTERVAL } else { RETRY_INTERVAL };
        self.fetched_at.is_none_or(|at| at.elapsed() >= pause)
    }

    /// Whether members can replicate from this server. MariaDB also needs its address in the certificate.
    pub(super) fn can_be_upstream(&self, address: &str, engine: Option<EngineKind>) -> bool {
        let cert_has_address = || self.published.get(&normalize(address)).is_some_and(|tls| tls.named);
        self.site_anchors(address).is_ok() && (engine != Some(EngineKind::Mariadb) || cert_has_address())
    }

    /// The trust anchors of this server only.
    fn server_anchors(&self, address: &str) -> Result<ServerTls, String> {
        let all = self.site_anchors(address)?;
        let anchors = self.published.get(&normalize(address)).map(|tls| tls.anchors.clone()).unwrap_or_default();
        Ok(ServerTls { anchors, ..all })
    }

    /// The trust anchors of all servers. Fails unless the one at `address` can be verified.
    fn site_anchors(&self, address: &str) -> Result<ServerTls, String> {
        match self.published.get(&normalize(address)) {
            Some(tls) if !tls.anchors.is_empty() => {}
            Some(tls) if !tls.trouble.is_empty() => return Err(format!("{address} of the other site: {}", tls.trouble)),
            _ if self.fetch_error.is_empty() => {
                return Err(format!("the other site has not yet published the certificate that verifies {address}"));
            }
            _ => {
                return Err(format!(
                    "the other site publishes no certificate that verifies {address}: upgrade its agents, or specify the CA of \
                     its servers in `source.ca_file` ({})",
                    self.fetch_error
                ));
            }
        }
        let known = || self.published.values().filter(|tls| !tls.anchors.is_empty());
        Ok(ServerTls {
            known: true,
            speaks: true,
            anchors: bundle(known().map(|tls| tls.anchors.as_str())),
            // `named` means that a certificate contains its server's address. `any` suffices, because a MariaDB server whose
            // certificate lacks its address is not chosen as upstream.
            named: known().any(|tls| tls.named),
            binds: known().all(|tls| tls.binds),
            ..ServerTls::default()
        })
    }
}

impl Site {
    /// Fetches the servers' trust anchors if a refresh is due.
    pub async fn refresh_trust(&self) {
        {
            let mut state = self.write();
            let members = state.view.iter().flat_map(|view| &view.members).filter(|peer| peer.server != ServerStatus::Witness);
            let addresses = members.map(|member| normalize(&member.database_address));
            let wanted: BTreeSet<String> = addresses.filter(|address| !address.is_empty()).collect();
            let is_switching =
                state.candidate_upstream != state.upstream.source || state.configured_upstream.as_ref() != Some(&state.upstream);
            if !state.server_trust.is_refresh_due(&wanted, is_switching) {
                return;
            }
            state.server_trust.fetched_at = Some(Instant::now());
        }
        let replies = self.fetch_all().await;
        let failure = replies.iter().find_map(|answer| answer.as_ref().err().cloned()).unwrap_or_default();
        let fetched = merge(replies.into_iter().flatten().map(|view| view.servers));
        let mut state = self.write();
        if fetched.is_empty() {
            // The previous anchors stay valid until new ones arrive.
            state.server_trust.fetch_error = failure;
        } else {
            (state.server_trust.published, state.server_trust.fetch_error) = (fetched, String::new());
        }
    }

    async fn fetch_all(&self) -> Vec<Result<SiteView, String>> {
        let requests = self.api_addresses.iter().map(|api| async move {
            let reply = timeout(REPLY_TIMEOUT, self.get(api, "/site")).await.map_err(|_| "no answer".to_owned())?;
            reply.and_then(|reply| Ok(serde_json::from_value::<SiteView>(reply)?)).map_err(|error| format!("{error:#}"))
        });
        futures_util::future::join_all(requests).await
    }

    /// Each primary's position at its promotion, from the most up-to-date agent. `None` if no agent replies.
    pub async fn branch_points(&self) -> Option<BranchPoints> {
        let reported = self.fetch_all().await.into_iter().flatten().map(|view| view.beginnings);
        reported.max_by_key(BranchPoints::newest)
    }

    /// The trust anchors of all servers of the site.
    ///
    /// # Errors
    /// The server at `address` cannot be verified, so it must not be sent a password. Includes the remedy.
    pub fn trust(&self, address: &str) -> Result<ServerTls, String> {
        self.read().server_trust.site_anchors(address)
    }

    /// Like [`Self::trust`], but returns only the anchors of the server at `address`.
    pub(crate) fn server_anchors(&self, address: &str) -> Result<ServerTls, String> {
        self.read().server_trust.server_anchors(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(name: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n")
    }

    fn reply(servers: &[(&str, &str)]) -> BTreeMap<String, ServerTls> {
        let tls = |anchors: &str| ServerTls {
            known: true,
            speaks: true,
            named: true,
            anchors: anchors.to_owned(),
            ..ServerTls::default()
        };
        servers.iter().map(|(address, anchors)| ((*address).to_owned(), tls(anchors))).collect()
    }

    #[test]
    fn remote_server_is_verified_only_against_trust_anchors_published_by_its_site() {
        let (a, b, new) = (certificate("a"), certificate("b"), certificate("new"));
        let replies = [reply(&[("a:1", &a), ("b:1", &b)]), reply(&[("a:1", &format!("{a}{new}"))])];
        let mut servers = SiteTrust { published: merge(replies.into_iter()), ..SiteTrust::default() };
        let trusted = servers.site_anchors("a:1").expect("look up a known server");
        assert_eq!(trusted.anchors, format!("{a}{b}{new}"), "each anchor appears once");
        assert!(trusted.speaks && trusted.named && !trusted.binds);
        assert_eq!(
            servers.server_anchors("a:1").expect("look up a known server").anchors,
            format!("{a}{new}"),
            "other servers' anchors are excluded"
        );
        assert!(servers.site_anchors("c:1").expect_err("look up an unknown server").contains("c:1"));
        let no_tls = ServerTls { known: true, trouble: "it speaks no TLS".to_owned(), ..ServerTls::default() };
        servers.published.insert("c:1".to_owned(), no_tls);
        assert!(servers.site_anchors("c:1").expect_err("no TLS").contains("speaks no TLS"));
        servers.published.get_mut("b:1").expect("look up a known server").named = false;
        let eligible = |engine| ["a:1", "b:1", "c:1"].map(|address| servers.can_be_upstream(address, Some(engine)));
        assert_eq!(eligible(EngineKind::Mysql), [true, true, false]);
        assert_eq!(eligible(EngineKind::Mariadb), [true, false, false]);
        assert!(
            servers.site_anchors("a:1").expect("look up a known server").named,
            "one certificate without its address does not affect the others"
        );
    }

    #[test]
    fn error_suggests_an_upgrade_if_the_other_site_serves_no_trust_anchors() {
        let servers = SiteTrust { fetch_error: "no such path".to_owned(), ..SiteTrust::default() };
        let error = servers.site_anchors("a:1").expect_err("get anchors when none are published");
        assert!(error.contains("upgrade") && error.contains("source.ca_file"), "{error}");
    }

    #[test]
    fn trust_anchors_are_fetched_again_soon_while_a_server_certificate_is_unknown() {
        let fetched_at = Instant::now().checked_sub(RETRY_INTERVAL * 2);
        let mut servers = SiteTrust { published: reply(&[("a:1", &certificate("a"))]), fetched_at, ..SiteTrust::default() };
        let wanted = |addresses: &[&str]| addresses.iter().map(|address| (*address).to_owned()).collect();
        assert!(!servers.is_refresh_due(&wanted(&["a:1"]), false) && servers.is_refresh_due(&wanted(&["a:1"]), true));
        assert!(servers.is_refresh_due(&wanted(&["a:1", "b:1"]), false));
        servers.published.insert("b:1".to_owned(), ServerTls { known: true, pin: certificate("b"), ..ServerTls::default() });
        assert!(!servers.is_refresh_due(&wanted(&["a:1", "b:1"]), false), "a pinned certificate counts as known");
    }
}
