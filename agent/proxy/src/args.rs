//! The command line. Doc comments are the `--help` text.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use regent_access::Network;
use rustls::pki_types::ServerName;

use crate::postgres::is_custom_setting;

const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

// No doc comment here, because it would replace the command's help.
#[derive(clap::Args)]
pub struct Args {
    /// Listen for clients on this address.
    #[arg(long, env = "REGENT_PROXY_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:6000")]
    pub(crate) listen: SocketAddr,
    /// Listen for read-only clients on this address, and balance them over the replicas.
    #[arg(long, env = "REGENT_PROXY_READ_ONLY_LISTEN", value_name = "IP:PORT")]
    pub(crate) read_only_listen: Option<SocketAddr>,
    /// Keep read-only clients off replicas that lag by this much. It is rounded up to whole seconds.
    #[arg(long, env = "REGENT_PROXY_MAX_LAG", value_name = "TIME", default_value = "10s", value_parser = parse_timeout)]
    pub(crate) max_lag: Duration,
    /// Accept clients only from these addresses or networks, separated by commas.
    #[arg(long, env = "REGENT_PROXY_ALLOW", value_name = "CIDR", value_delimiter = ',', default_value = "0.0.0.0/0,::/0")]
    pub(crate) allow: Vec<Network>,
    /// Follow the agents at these API addresses, separated by commas. The proxy learns of other members from them.
    #[arg(long, env = "REGENT_PROXY_AGENT", value_name = "HOST:PORT", required = true, value_delimiter = ',', value_parser = parse_agent_address)]
    pub(crate) agent: Vec<String>,
    /// Verify the agents with this CA certificate.
    #[arg(long, env = "REGENT_PROXY_CACERT", value_name = "FILE")]
    pub(crate) cacert: PathBuf,
    /// Read an API token with the role `proxy` from the first line of this file.
    #[arg(long, env = "REGENT_PROXY_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    /// Serve /metrics, /livez and /readyz on this address.
    #[arg(long, env = "REGENT_PROXY_STATUS_LISTEN", value_name = "IP:PORT")]
    pub(crate) status_listen: Option<SocketAddr>,
    /// Use this name in `regentctl switchover --dry-run` and the agents' logs. The default is the host name.
    #[arg(long, env = "REGENT_PROXY_NAME")]
    pub(crate) name: Option<String>,
    /// Add these names or addresses to the certificate that an agent issues.
    #[arg(long, env = "REGENT_PROXY_TLS_HOST", value_name = "HOST", value_delimiter = ',', value_parser = host)]
    pub(crate) tls_host: Vec<String>,
    /// Show clients this certificate chain instead.
    #[arg(long, env = "REGENT_PROXY_TLS_CERT", value_name = "FILE", requires = "tls_key", conflicts_with = "tls_host")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Use this private key for --tls-cert.
    #[arg(long, env = "REGENT_PROXY_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Move these PostgreSQL settings too. List every setting whose name the application computes.
    #[arg(long, env = "REGENT_PROXY_CUSTOM_SETTING", value_name = "NAME", value_delimiter = ',', value_parser = parse_setting_name)]
    pub(crate) custom_setting: Vec<String>,
    /// Close a client that has waited this long for a primary.
    #[arg(long, env = "REGENT_PROXY_HOLD_TIMEOUT", value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    pub(crate) hold_timeout: Duration,
    /// Wait this long for open transactions after SIGTERM.
    #[arg(long, env = "REGENT_PROXY_DRAIN_TIMEOUT", value_name = "TIME", default_value = "30s", value_parser = parse_timeout)]
    pub(crate) drain_timeout: Duration,
    /// Accept at most this many connections.
    #[arg(long, env = "REGENT_PROXY_MAX_CONNECTIONS", value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_connections: u32,
    /// Relay on this many threads. The default is half of the CPUs, and at most 4.
    #[arg(long, env = "REGENT_PROXY_THREADS", value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) threads: Option<u8>,
}

impl Args {
    pub(crate) fn client_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.read_only_listen.into_iter().chain([self.listen]).map(|address| address.ip())
    }
}

pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

pub(crate) fn host(text: &str) -> Result<String, String> {
    ServerName::try_from(text.trim()).map(|_| text.trim().to_owned()).map_err(|_| "expected a host name or IP address".to_owned())
}

fn parse_agent_address(text: &str) -> Result<String, String> {
    let address = text.trim().trim_start_matches("https://").trim_end_matches('/');
    match address.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() && host(name.trim_matches(['[', ']'])).is_ok() => {
            Ok(address.to_owned())
        }
        _ => Err("expected HOST:PORT, such as 10.0.0.1:8008".to_owned()),
    }
}

fn parse_setting_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    if is_custom_setting(name.as_bytes()) { Ok(name.to_owned()) } else { Err("expected a name such as app.tenant".to_owned()) }
}

fn parse_timeout(text: &str) -> Result<Duration, String> {
    regent_sys::duration::parse(text)
        .filter(|time| !time.is_zero() && *time <= TIMEOUT_MAX)
        .ok_or_else(|| "expected a time between 1ms and 1h, such as 30s".to_owned())
}
