//! Trust anchors for the other site's database servers. Its agents supply them, so trusting the agents is sufficient.
//!
//! A replica has one trust file for the whole site, so it accepts the certificate of any of those servers at all their addresses.
//! For MySQL the file covers only one server: the self-generated CAs share one name, and OpenSSL picks any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use regent_core::message::ServerStatus;
use regent_core::state::Beginnings;
use regent_core::view::SiteView;
use regent_core::{EngineKind, ServerTls};
use tokio::time::{Instant, timeout};

use super::{ANSWERS, Site};

/// Asked again after this, and sooner while one of them is not known.
const AGAIN: Duration = Duration::from_secs(30);
const SOON: Duration = Duration::from_secs(1);

/// What was told last, by the servers' addresses.
#[derive(Default)]
pub(super) struct Servers {
    told: BTreeMap<String, ServerTls>,
    asked: Option<Instant>,
    /// Why nobody told anything.
    failure: String,
}

/// Numbers of the sixth version stand in brackets, or do not.
fn plain(address: &str) -> String {
    address.replace(['[', ']'], "")
}

/// Each certificate once.
fn together<'a>(anchors: impl Iterator<Item = &'a str>) -> String {
    const END: &str = "-----END CERTIFICATE-----\n";
    let all: BTreeSet<&str> = anchors.flat_map(|text| text.split_inclusive(END)).collect();
    all.into_iter().collect()
}

/// As all who answered tell it: some may not know yet that a server has another certificate.
fn merge(answers: impl Iterator<Item = BTreeMap<String, ServerTls>>) -> BTreeMap<String, ServerTls> {
    let mut all: BTreeMap<String, ServerTls> = BTreeMap::new();
    for (address, mut tls) in answers.flatten().filter(|(_, tls)| tls.known) {
        let address = plain(&address);
        if let Some(before) = all.get(&address) {
            tls.anchors = together([before.anchors.as_str(), tls.anchors.as_str()].into_iter());
            tls.named &= before.named;
            tls.binds &= before.binds;
        }
        all.insert(address, tls);
    }
    all
}

// === impl Servers ===

impl Servers {
    fn is_due(&self, wanted: &BTreeSet<String>) -> bool {
        // One that only its own cluster's agents can know gets no better by asking.
        let is_known =
            |address: &String| self.told.get(address).is_some_and(|tls| !tls.anchors.is_empty() || !tls.pin.is_empty());
        let pause = if !wanted.is_empty() && wanted.iter().all(is_known) { AGAIN } else { SOON };
        self.asked.is_none_or(|at| at.elapsed() >= pause)
    }

    /// Whether members can receive from this one. MariaDB's want its address in the certificate, too.
    pub(super) fn is_receivable(&self, address: &str, engine: Option<EngineKind>) -> bool {
        let is_named = || self.told.get(&plain(address)).is_some_and(|tls| tls.named);
        self.trust(address).is_ok() && (engine != Some(EngineKind::Mariadb) || is_named())
    }

    /// By what this one alone is verified.
    fn trust_alone(&self, address: &str) -> Result<ServerTls, String> {
        let all = self.trust(address)?;
        let anchors = self.told.get(&plain(address)).map(|tls| tls.anchors.clone()).unwrap_or_default();
        Ok(ServerTls { anchors, ..all })
    }

    /// By what all of them are verified, if this one can be.
    fn trust(&self, address: &str) -> Result<ServerTls, String> {
        match self.told.get(&plain(address)) {
            Some(tls) if !tls.anchors.is_empty() => {}
            Some(tls) if !tls.trouble.is_empty() => return Err(format!("{address} of the other site: {}", tls.trouble)),
            _ if self.failure.is_empty() => {
                return Err(format!("the other site has not yet published the certificate that verifies {address}"));
            }
            _ => {
                return Err(format!(
                    "the other site publishes no certificate that verifies {address}: upgrade its agents, or specify the CA of \
                     its servers in `move_in.ca_file` ({})",
                    self.failure
                ));
            }
        }
        let known = || self.told.values().filter(|tls| !tls.anchors.is_empty());
        Ok(ServerTls {
            known: true,
            speaks: true,
            anchors: together(known().map(|tls| tls.anchors.as_str())),
            // Nobody receives from the others.
            named: known().any(|tls| tls.named),
            binds: known().all(|tls| tls.binds),
            ..ServerTls::default()
        })
    }
}

// === impl Site ===

impl Site {
    /// Asks for it where that is due.
    pub async fn ask_servers(&self) {
        {
            let mut seen = self.write();
            let members = seen.view.iter().flat_map(|view| &view.members).filter(|member| member.server != ServerStatus::Witness);
            let addresses = members.map(|member| plain(&member.database_address));
            let wanted: BTreeSet<String> = addresses.filter(|address| !address.is_empty()).collect();
            if !seen.servers.is_due(&wanted) {
                return;
            }
            seen.servers.asked = Some(Instant::now());
        }
        let answers = self.ask_each().await;
        let failure = answers.iter().find_map(|answer| answer.as_ref().err().cloned()).unwrap_or_default();
        let told = merge(answers.into_iter().flatten().map(|told| told.servers));
        let mut seen = self.write();
        if told.is_empty() {
            // What was told before counts until something else is.
            seen.servers.failure = failure;
        } else {
            (seen.servers.told, seen.servers.failure) = (told, String::new());
        }
    }

    async fn ask_each(&self) -> Vec<Result<SiteView, String>> {
        let asked = self.api.iter().map(|api| async move {
            let told = timeout(ANSWERS, self.get(api, "/site")).await.map_err(|_| "no answer".to_owned())?;
            told.and_then(|told| Ok(serde_json::from_value::<SiteView>(told)?)).map_err(|error| format!("{error:#}"))
        });
        futures_util::future::join_all(asked).await
    }

    /// What each primary there held when it took over, by who knows of most; `None`: nobody tells.
    pub async fn beginnings(&self) -> Option<Beginnings> {
        let told = self.ask_each().await.into_iter().flatten().map(|told| told.beginnings);
        told.max_by_key(Beginnings::newest)
    }

    /// By what the servers there are verified, if the one at this address can be.
    ///
    /// # Errors
    /// Nobody may be sent a password: why, with the remedy.
    pub fn trust(&self, address: &str) -> Result<ServerTls, String> {
        self.read().servers.trust(address)
    }

    /// The same, and nothing of the others.
    ///
    /// # Errors
    /// As [`Site::trust`].
    pub(crate) fn trust_alone(&self, address: &str) -> Result<ServerTls, String> {
        self.read().servers.trust_alone(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(name: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n")
    }

    fn told(servers: &[(&str, &str)]) -> BTreeMap<String, ServerTls> {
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
    fn a_server_of_the_other_site_is_trusted_only_by_what_its_agents_tell() {
        let (a, b, new) = (certificate("a"), certificate("b"), certificate("new"));
        let answers = [told(&[("a:1", &a), ("b:1", &b)]), told(&[("a:1", &format!("{a}{new}"))])];
        let mut servers = Servers { told: merge(answers.into_iter()), ..Servers::default() };
        let trusted = servers.trust("a:1").expect("known");
        assert_eq!(trusted.anchors, format!("{a}{b}{new}"), "each once");
        assert!(trusted.speaks && trusted.named && !trusted.binds);
        assert_eq!(servers.trust_alone("a:1").expect("known").anchors, format!("{a}{new}"), "nothing of the others");
        assert!(servers.trust("c:1").expect_err("a stranger").contains("c:1"));
        let mute = ServerTls { known: true, trouble: "it speaks no TLS".to_owned(), ..ServerTls::default() };
        servers.told.insert("c:1".to_owned(), mute);
        assert!(servers.trust("c:1").expect_err("no TLS").contains("speaks no TLS"));
        servers.told.get_mut("b:1").expect("known").named = false;
        let receivable = |engine| ["a:1", "b:1", "c:1"].map(|address| servers.is_receivable(address, Some(engine)));
        assert_eq!(receivable(EngineKind::Mysql), [true, true, false]);
        assert_eq!(receivable(EngineKind::Mariadb), [true, false, false]);
        assert!(servers.trust("a:1").expect("known").named, "one without its address is no hindrance to the others");
    }

    #[test]
    fn agents_that_tell_nothing_are_to_be_upgraded() {
        let servers = Servers { failure: "no such path".to_owned(), ..Servers::default() };
        let why = servers.trust("a:1").expect_err("nothing is known");
        assert!(why.contains("upgrade") && why.contains("move_in.ca_file"), "{why}");
    }

    #[test]
    fn they_are_asked_again_soon_while_one_of_them_is_not_known() {
        let asked = Instant::now().checked_sub(SOON * 2);
        let mut servers = Servers { told: told(&[("a:1", &certificate("a"))]), asked, ..Servers::default() };
        let wanted = |addresses: &[&str]| addresses.iter().map(|address| (*address).to_owned()).collect();
        assert!(!servers.is_due(&wanted(&["a:1"])));
        assert!(servers.is_due(&wanted(&["a:1", "b:1"])));
        servers.told.insert("b:1".to_owned(), ServerTls { known: true, pin: certificate("b"), ..ServerTls::default() });
        assert!(!servers.is_due(&wanted(&["a:1", "b:1"])), "it will not be known otherwise");
    }
}
