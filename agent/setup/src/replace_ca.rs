//! `regent replace-ca`: continues without the CA's key, after the host that held it was lost.
//!
//! The lost key cannot sign a successor, so root on each surviving member must accept the new CA. The members then trust both CAs,
//! as in the middle of a rotation.

use std::path::Path;

use anyhow::{Context as _, ensure};
use regent_certs::{Ca, cross_certs, parse_cas};
use regent_core::view::ClusterView;
use regent_node::config::Config;
use regent_sys::fs;

use crate::plan::{File, Readers};
use crate::{CA_DIR, CONFIG, TLS_DIR, apply, cluster, host};

/// A member whose last report is older is down, and may be the lost one.
const REPORT_AGE_MAX_MS: u64 = 5000;

#[derive(clap::Args)]
pub struct Args {
    /// Trust this new CA, as printed by this command on another member.
    #[arg(long, value_name = "CERTIFICATE")]
    trust: Option<String>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    crate::block_on(async {
        let _lock = host::lock()?;
        if let Some(certificate) = &args.trust {
            let lines: Vec<_> = certificate.as_bytes().chunks(64).map(String::from_utf8_lossy).collect();
            let pem = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
            return trust(&parse_cas(&pem).context("--trust is incomplete: copy the whole line")?[0]);
        }
        if !host::has_entries(Path::new(CA_DIR)) {
            let config = Config::load_unmerged(Path::new(CONFIG))?;
            create(&config.cluster, &cluster::view(&config).await?)?;
        }
        let cas = read_cas(CA_DIR)?;
        // Only an earlier run of this command leaves a second CA without a cross-certificate.
        let is_replacement = cas.len() > 1 && cross_certs(&cas).is_empty();
        ensure!(is_replacement, "{CA_DIR} exists: use `regentctl certs rotate` if it is current, or else move it away");
        trust(&cas[0])?;
        let certificate: String = cas[0].pem.lines().filter(|line| !line.starts_with('-')).collect();
        println!(
            "Run this on each other member. Then `regent init` on this host prints a join token.\n\nregent replace-ca --trust {certificate}"
        );
        Ok(())
    })
}

fn read_cas(dir: &str) -> anyhow::Result<Vec<Ca>> {
    Ok(parse_cas(&apply::read(format!("{dir}/ca.pem"))?)?)
}

/// Also issues the certificates with which `regentctl certs rotate` can later retire the old CA.
fn create(cluster: &str, view: &ClusterView) -> anyhow::Result<()> {
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
    let members = view.members.iter().filter(|member| !member.id.is_source());
    let members: Vec<_> = members.filter_map(|member| Some((member.id.0, host(&member.api_address)?))).collect();
    let staging = tempfile::tempdir_in("/var/lib/regent")?;
    let dir = staging.path().join("ca");
    regent_certs::create(&dir, cluster, &members)?;
    let bundle = apply::read(dir.join("ca.pem"))? + &apply::read(format!("{TLS_DIR}/ca.pem"))?;
    apply::write(&File::new(dir.join("ca.pem"), Readers::Everyone, bundle))?;
    Ok(fs::rename(dir, CA_DIR)?)
}

fn trust(new: &Ca) -> anyhow::Result<()> {
    let others: String = read_cas(TLS_DIR)?.into_iter().filter(|ca| ca.key != new.key).map(|ca| ca.pem).collect();
    apply::write(&File::new(format!("{TLS_DIR}/ca.pem"), Readers::Agent, new.pem.clone() + &others))?;
    println!("This member trusts the new CA {}.", new.key);
    Ok(())
}

/// Fails if the CA on this host is a copy from before a rotation. A host would join with a certificate that nobody accepts.
pub(crate) fn require_current() -> anyhow::Result<()> {
    let trusted: Vec<String> = read_cas(TLS_DIR)?.into_iter().map(|ca| ca.key).collect();
    let message =
        format!("{CA_DIR} is not the cluster's current CA: restore a newer copy, or move it away and run `regent replace-ca`");
    ensure!(is_accepted(&read_cas(CA_DIR)?, &trusted), message);
    Ok(())
}

/// Names a running member that would reject the certificates of this host's CA.
pub(crate) fn distrusting_member(view: &ClusterView) -> Option<String> {
    let cas = read_cas(CA_DIR).ok()?;
    let mut running = view.members.iter().filter(|member| member.age_ms.is_some_and(|age| age < REPORT_AGE_MAX_MS));
    let member = running.find(|member| member.certificate.as_ref().is_some_and(|own| !is_accepted(&cas, &own.believes)))?;
    Some(format!("{} does not trust the new CA: run the line that `regent replace-ca` prints there", member.name))
}

/// During a rotation, a cross-certificate makes trust in the old CA enough.
fn is_accepted(cas: &[Ca], trusted: &[String]) -> bool {
    let signers = if cross_certs(cas).is_empty() { &cas[..1] } else { cas };
    signers.iter().any(|ca| trusted.contains(&ca.key))
}
