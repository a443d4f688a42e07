//! `regent virtual-ip`: the configuration and the health check with which keepalived keeps one address on a working router.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::num::NonZeroU8;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use if_addrs::IfAddr;
use regent_client::{Connection, Request};
use regent_core::Reason;
use regent_node::config::{Config, VirtualIp};
use tokio::time::timeout;

use crate::{CONFIG, host, protocol};

pub(crate) const UNIT: &str = "regent-virtual-ip";
const KEEPALIVED: &str = "/usr/sbin/keepalived";
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// One health check, and the three missed advertisements after which keepalived takes the address.
const CLAIM_TIME: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Args {
    /// Read the `virtual_ip` section of this file.
    #[arg(long, default_value = CONFIG)]
    config: PathBuf,
    /// Only check that the router of the agent with this API address works. keepalived passes this flag.
    #[arg(long, value_name = "ADDRESS")]
    probe: Option<SocketAddr>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    if let Some(api) = args.probe {
        return crate::block_on(async { timeout(PROBE_TIMEOUT, probe(api)).await? });
    }
    let config = Config::load_unmerged(&args.config)?;
    let missing = || Reason::ConfigInvalid.tag(format!("{} has no `virtual_ip` section", args.config.display()));
    let virtual_ip = config.virtual_ip.as_ref().with_context(missing)?;
    let program = crate::plain_path(&std::env::current_exe()?.to_string_lossy()).ok();
    let program = program.context("keepalived cannot run this binary: install it as /usr/bin/regent")?;
    print!("{}", render(&config, virtual_ip, &interface(virtual_ip)?, &program));
    Ok(())
}

async fn probe(api: SocketAddr) -> anyhow::Result<()> {
    let reply = Connection::open(api, None).await?.send("localhost", Request::get("/virtual-ip")).await?;
    ensure!(reply.status.is_success(), Reason::NotReady.tag("this member must not hold the virtual IP"));
    Ok(())
}

/// Checks that keepalived could hold the address on this host.
pub fn preflight(virtual_ip: &VirtualIp) -> anyhow::Result<()> {
    ensure!(Path::new(KEEPALIVED).exists(), "the virtual IP needs {KEEPALIVED}: install the package keepalived");
    interface(virtual_ip).map(drop)
}

/// Fails unless a router answers at the virtual IP, and this host's keepalived is running.
pub(crate) async fn require_working(config: &Config) -> anyhow::Result<()> {
    let Some(virtual_ip) = &config.virtual_ip else { return Ok(()) };
    let address = [SocketAddr::new(virtual_ip.address, config.listen.read_write).to_string()];
    let until_open = async { while !protocol::closed_ports(&address).await.is_empty() {} };
    let works = timeout(START_TIMEOUT, until_open).await.is_ok() && host::run("systemctl", &["is-active", UNIT]).is_ok();
    ensure!(works, Reason::NotReady.tag(format!("the virtual IP does not work on this host: read `journalctl -u {UNIT}`")));
    Ok(())
}

/// A new member takes the address only if it hears no other holder.
pub(crate) async fn warn_of_blocked_vrrp(virtual_ip: &VirtualIp) {
    tokio::time::sleep(CLAIM_TIME).await;
    if virtual_ip.is_held() {
        eprintln!(
            "warning: this host has taken {}: allow VRRP (IP protocol 112) between the hosts, and run `regentctl doctor`.",
            virtual_ip.address
        );
    }
}

/// Fails if a host accepts or refuses a connection at `address`.
pub(crate) fn require_unused(address: SocketAddr) -> anyhow::Result<()> {
    let is_silent =
        TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_err_and(|error| error.kind() != ErrorKind::ConnectionRefused);
    ensure!(is_silent, Reason::AddressInUse.tag(format!("a host answers at {}: choose an unused --virtual-ip", address.ip())));
    Ok(())
}

fn interface(virtual_ip: &VirtualIp) -> anyhow::Result<String> {
    if let Some(name) = &virtual_ip.interface {
        ensure!(
            Path::new("/sys/class/net").join(name).exists(),
            Reason::ConfigInvalid.tag(format!("this host has no interface {name}"))
        );
        return Ok(name.clone());
    }
    let address = virtual_ip.address;
    let found = if_addrs::get_if_addrs()?.into_iter().find(|interface| is_in_subnet(address, &interface.addr));
    let message = || Reason::ConfigInvalid.tag(format!("the virtual IP {address} is no host address in a subnet of this host"));
    // An address may have a label such as `eth0:1`.
    found.and_then(|found| Some(found.name.split(':').next()?.to_owned())).with_context(message)
}

fn is_in_subnet(address: IpAddr, own: &IfAddr) -> bool {
    match (address, own) {
        (IpAddr::V4(address), IfAddr::V4(own)) => own.ip & own.netmask < address && address < own.ip | !own.netmask,
        (IpAddr::V6(address), IfAddr::V6(own)) => own.ip & own.netmask < address && address <= own.ip | !own.netmask,
        _ => false,
    }
}

fn render(config: &Config, virtual_ip: &VirtualIp, interface: &str, program: &Path) -> String {
    let (address, program) = (virtual_ip.address, program.display());
    let last_byte = match address {
        IpAddr::V4(address) => address.octets()[3],
        IpAddr::V6(address) => address.octets()[15],
    };
    let router_id = virtual_ip.router_id.or_else(|| NonZeroU8::new(last_byte)).unwrap_or(NonZeroU8::MAX);
    let host = match config.listen.host {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        host => host,
    };
    let api = SocketAddr::new(host, config.listen.api);
    // A higher priority takes over sooner. The members' priorities differ, so that two do not take over at once.
    let priority = 250 - config.member.id.unwrap_or(0) % 20 * 10;
    format!(
        r#"# Generated by `regent virtual-ip`.
global_defs {{
  enable_script_security
  max_auto_priority -1
}}

vrrp_script regent_router {{
  script "{program} virtual-ip --probe {api}"
  user nobody
  interval 1
  timeout 3
  # A reload of the agent does not move the address.
  fall 2
  rise 1
  init_fail
}}

vrrp_instance regent {{
  version 3
  interface {interface}
  virtual_router_id {router_id}
  priority {priority}
  advert_int 1
  # Each move closes the clients' connections, so a returning host leaves the address where it is.
  state BACKUP
  nopreempt
  # While the link is cut, both sides claim the address. Clients must find the side that continues.
  garp_master_refresh 1
  virtual_ipaddress {{
    {address}
  }}
  track_script {{
    regent_router
  }}
}}
"#
    )
}
