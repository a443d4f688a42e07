//! Connection options: from flags and the environment first, then a file, then the default of the local agent.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use regent_certs::SignedBy;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;

use crate::args::Args;
use crate::failure::Failure;
use crate::tunnels::{API_PORT, Tunnels};

const LOCAL_ADDRESS: &str = "127.0.0.1:8008";
/// Written by `regent init`, for users without a file of their own.
const SYSTEM_FILE: &str = "/etc/regent/ctl.yaml";

/// The addresses and credentials for API requests.
#[derive(Clone)]
pub(crate) struct Connection {
    /// The members, in the order in which they are tried.
    pub(crate) addresses: Vec<Address>,
    /// Describes to the user where these options come from.
    pub(crate) source: String,
    /// Bearer tokens, newest first. Older ones are for members that do not know the newest yet. Never printed.
    pub(crate) tokens: Vec<String>,
    /// Set if a CA certificate is configured.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// Like `tls`, but without the client certificate.
    anonymous_tls: Option<Arc<ClientConfig>>,
    /// Used inside a pod to reach the other members at their advertised addresses.
    members_tls: Option<Arc<ClientConfig>>,
    /// Name in the members' certificates.
    pub(crate) server_name: Option<String>,
    /// Applies to each request.
    pub(crate) timeout: Duration,
    /// Port forwards to the members' pods. Set only in the kubectl plugin.
    pub(crate) tunnels: Option<Arc<Tunnels>>,
}

/// One member's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    /// `host:port`.
    pub(crate) authority: String,
    pub(crate) tls: bool,
}

/// The contents of `ctl.yaml`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ConfigFile {
    addresses: Vec<String>,
    token_file: Option<PathBuf>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    server_name: Option<String>,
}

impl Connection {
    /// Merges flags, environment variables and the configuration file.
    pub(crate) fn resolve(args: &Args) -> Result<Self, Failure> {
        let default = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/regent/ctl.yaml"));
        let path = args.config.clone().or_else(|| default.filter(|path| path.exists()));
        let path = if path.is_some() { path } else { system_file(args)? };
        let file = path.as_deref().map(ConfigFile::read).transpose()?.unwrap_or_default();
        let from_file = path.as_ref().map_or(String::new(), |path| format!(" (file {})", path.display()));
        let (texts, origin) = match (args.address.is_empty(), file.addresses.is_empty()) {
            (false, _) => (args.address.clone(), format!("address from --address or REGENTCTL_ADDRESS{from_file}")),
            (true, false) => (file.addresses.clone(), format!("address from {}", path.unwrap_or_default().display())),
            (true, true) => (vec![LOCAL_ADDRESS.to_owned()], format!("default address{from_file}")),
        };
        let ca = args.ca.clone().or(file.ca);
        let identity = args.cert.clone().zip(args.key.clone()).or_else(|| file.cert.zip(file.key));
        let tls = ca.as_deref().map(|ca| tls_config(ca, identity.as_ref())).transpose()?.map(Arc::new);
        let addresses = texts.iter().map(|text| Address::parse(text, tls.is_some())).collect::<Result<Vec<_>, _>>()?;
        let tokens = args.token_file.clone().or(file.token_file).map(|path| read_tokens(&path)).transpose()?;
        let names: Vec<_> = addresses.iter().map(|address| address.authority.as_str()).collect();
        Ok(Self {
            source: format!("{}, {origin}", names.join(", ")),
            addresses,
            tokens: tokens.unwrap_or_default(),
            tls,
            anonymous_tls: ca.as_deref().map(|ca| tls_config(ca, None)).transpose()?.map(Arc::new),
            members_tls: pod_tls_config(),
            server_name: args.server_name.clone().or(file.server_name),
            timeout: args.timeout,
            tunnels: None,
        })
    }

    /// Connects to a cluster's pods through `kubectl`. The token is read on demand.
    pub(crate) fn tunneled(tunnels: Arc<Tunnels>, args: &Args) -> Self {
        let address = |pod: &String| Address { authority: format!("{pod}:{API_PORT}"), tls: false };
        Self {
            addresses: tunnels.pods.iter().map(address).collect(),
            source: format!("{}, pods of {}", tunnels.pods.join(", "), tunnels.cluster),
            tokens: Vec::new(),
            tls: None,
            anonymous_tls: None,
            members_tls: None,
            server_name: None,
            timeout: args.timeout,
            tunnels: Some(tunnels),
        }
    }

    /// A copy with `token` as the only credential. The client certificate is dropped, because an agent would prefer it and grant
    /// all privileges.
    pub(crate) fn with_token(&self, token: &str) -> Self {
        Self { tokens: vec![token.to_owned()], tls: self.anonymous_tls.clone(), ..self.clone() }
    }

    /// A copy that connects to `members`. Invalid addresses are skipped.
    pub(crate) fn for_members(&self, members: &[&str]) -> Self {
        let tls = self.tls.clone().or_else(|| self.members_tls.clone());
        let addresses = members.iter().filter_map(|text| Address::parse(text, tls.is_some()).ok()).collect();
        Self { addresses, tls, ..self.clone() }
    }
}

/// The system-wide `ctl.yaml`, if it exists. With `--address`, it is skipped if the user cannot read it or its credentials.
#[allow(clippy::disallowed_methods, reason = "the user names this file, which may be a pipe")]
fn system_file(args: &Args) -> Result<Option<PathBuf>, Failure> {
    let path = PathBuf::from(SYSTEM_FILE);
    if !path.exists() {
        return Ok(None);
    }
    let is_denied = |path: &PathBuf| std::fs::File::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let file = if is_denied(&path) { ConfigFile::default() } else { ConfigFile::read(&path)? };
    let named = [(file.token_file, &args.token_file), (file.ca, &args.ca), (file.cert, &args.cert), (file.key, &args.key)];
    let needed = named.into_iter().filter_map(|(named, flag)| named.filter(|_| flag.is_none()));
    match needed.chain([path.clone()]).find(is_denied) {
        None => Ok(Some(path)),
        Some(_) if !args.address.is_empty() => Ok(None),
        Some(denied) => Err(Failure::Denied(format!(
            "you may not read {}, which regentctl uses by default on this machine: run it with sudo, or pass --address {LOCAL_ADDRESS} \
             to read the status without credentials",
            denied.display()
        ))),
    }
}

/// The TLS configuration for `regentctl` in an agent's container, which trusts the cluster's CA mounted there. `None` elsewhere.
/// Member certificates contain no addresses, so only the issuer is checked.
fn pod_tls_config() -> Option<Arc<ClientConfig>> {
    let ca = Path::new(&std::env::var_os("REGENT_SECRET_DIR")?).join("ca.crt");
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_file_iter(ca).ok()?.flatten());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = SignedBy::new(Arc::new(roots), &provider, |_| true);
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().ok()?;
    Some(Arc::new(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth()))
}

#[allow(clippy::disallowed_methods, reason = "the user names this file, which may be a pipe")]
fn read_tokens(path: &Path) -> Result<Vec<String>, Failure> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| Failure::Usage(format!("cannot read the token file {}: {error}", path.display())))?;
    Ok(parse_tokens(&text))
}

pub(crate) fn parse_tokens(text: &str) -> Vec<String> {
    text.trim_start_matches('\u{feff}').lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

fn tls_config(ca: &Path, identity: Option<&(PathBuf, PathBuf)>) -> Result<ClientConfig, Failure> {
    let read_error = |what: &str, path: &Path, error: &dyn std::fmt::Display| {
        Failure::Usage(format!("cannot read the {what} {}: {error}", path.display()))
    };
    let certificates = |what: &str, path: &Path| -> Result<Vec<CertificateDer<'static>>, Failure> {
        let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
        read.map_err(|error| read_error(what, path, &error))
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates("CA certificates", ca)? {
        roots.add(certificate).map_err(|error| read_error("CA certificates", ca, &error))?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| Failure::Usage(format!("cannot set up TLS: {error}")))?
        .with_root_certificates(roots);
    let Some((cert, key_path)) = identity else { return Ok(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_file(key_path).map_err(|error| read_error("key", key_path, &error))?;
    builder
        .with_client_auth_cert(certificates("certificate", cert)?, key)
        .map_err(|error| read_error("certificate and key", cert, &error))
}

impl Address {
    fn parse(text: &str, has_ca: bool) -> Result<Self, Failure> {
        let text = text.trim().trim_end_matches('/');
        let (authority, tls) = match text.split_once("://") {
            Some(("https", authority)) => (authority, true),
            Some(("http", authority)) => (authority, false),
            Some((scheme, _)) => return Err(Failure::Usage(format!("unknown scheme '{scheme}': use http or https"))),
            None => (text, has_ca),
        };
        let port = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        if port.is_none_or(|(host, _)| host.is_empty()) {
            return Err(Failure::Usage(format!("'{text}' is not an address: write host:port, the API port is usually 8008")));
        }
        if tls && !has_ca {
            return Err(Failure::Usage(format!("'{text}' needs TLS: pass --cacert with the CA to trust, ca.pem of the cluster")));
        }
        Ok(Self { authority: authority.to_owned(), tls })
    }

    /// Whether requests are safe from eavesdropping: over TLS or loopback.
    pub(crate) fn is_confidential(&self) -> bool {
        self.tls || self.host() == "localhost" || self.host().parse().is_ok_and(|host: IpAddr| host.to_canonical().is_loopback())
    }

    /// The pod name in a cluster DNS name such as `shop-1.shop-peers.prod.svc`.
    pub(crate) fn pod(&self) -> &str {
        self.host().split('.').next().unwrap_or_default()
    }

    /// The host alone, without the brackets of IPv6.
    pub(crate) fn host(&self) -> &str {
        let host = self.authority.rsplit_once(':').map_or(self.authority.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl ConfigFile {
    #[allow(clippy::disallowed_methods, reason = "the user names this file, which may be a pipe")]
    fn read(path: &Path) -> Result<Self, Failure> {
        let text =
            std::fs::read_to_string(path).map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))?;
        serde_saphyr::from_str(&text).map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))
    }
}
