//! The name in a certificate: `spiffe://regent/<cluster>/<member id>`.

use std::fmt;

use regent_core::MemberId;
use rustls::pki_types::CertificateDer;

const SCHEME: &str = "spiffe://regent/";

/// The identity in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerName {
    pub cluster: String,
    pub holder: Holder,
}

/// Who in a cluster holds a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    Member(MemberId),
    /// A user of `regentctl`.
    Client,
    /// A joining member. It may only request admission.
    Newcomer,
}

impl PeerName {
    /// Reads the name from a certificate, which the caller must have verified. `None` unless it has exactly one Regent name.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = webpki::EndEntityCert::try_from(certificate).ok()?;
        let mut names = parsed.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
        let name = names.next().and_then(Self::parse)?;
        names.next().is_none().then_some(name)
    }

    #[must_use]
    pub fn member(&self) -> Option<MemberId> {
        match self.holder {
            Holder::Member(id) => Some(id),
            Holder::Client | Holder::Newcomer => None,
        }
    }

    /// The DNS name that rustls checks on a connection to a member.
    #[must_use]
    pub fn dns(member: MemberId) -> String {
        format!("regent-{member}")
    }

    fn parse(uri: &str) -> Option<Self> {
        let (cluster, holder) = uri.strip_prefix(SCHEME)?.split_once('/')?;
        let holder = match holder {
            "client" => Holder::Client,
            "newcomer" => Holder::Newcomer,
            number => Holder::Member(MemberId(number.parse().ok().filter(|id| *id > 0)?)),
        };
        (!cluster.is_empty()).then(|| Self { cluster: cluster.to_owned(), holder })
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.holder {
            Holder::Member(id) => write!(f, "{SCHEME}{}/{}", self.cluster, id.0),
            Holder::Client => write!(f, "{SCHEME}{}/client", self.cluster),
            Holder::Newcomer => write!(f, "{SCHEME}{}/newcomer", self.cluster),
        }
    }
}
