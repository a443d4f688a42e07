//! Builds the engine and the TLS identity of a member from its configuration.

use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use regent_consensus::{Holder, Tls, certs};
use regent_core::{EngineKind, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Mariadb, Mysql, Postgres};
use regent_sys::fs;

use crate::config::{Config, TlsFiles};
use crate::external::ExternalPrimary;

/// Fails if the agent would refuse to start. Starts nothing.
pub fn check(config: &Config) -> anyhow::Result<()> {
    regent_consensus::tls::install_provider();
    check_engine(config)?;
    if !matches!(config.tls, TlsFiles::Development { .. }) {
        load_tls(config, config.configured_id())?;
    }
    Ok(())
}

/// Like [`check`], without the certificates.
pub fn check_engine(config: &Config) -> anyhow::Result<()> {
    make_engine(config, config.configured_id().unwrap_or(MemberId(1))).map(drop)
}

/// Checks the fence agents, tokens and notifications. The agent starts without them, so only `regent check` does this.
pub fn check_optional_files(config: &Config) -> anyhow::Result<()> {
    if let Some(path) = config.fencing_file.as_ref().filter(|_| !config.witness) {
        crate::fencing::FencingFile::load(path)?.check_on(&crate::external::split_address(&config.own_info().peer_address)?.0)?;
    }
    if let Some(file) = &config.token_file {
        let tokens = fs::read_to_string(file).with_context(|| format!("token_file: cannot read {}", file.display()))?;
        anyhow::ensure!(!tokens.trim().is_empty(), "token_file: {} is empty", file.display());
    }
    if let Some(file) = &config.named_tokens_file {
        let text = fs::read_to_string(file).map_err(|error| error.to_string());
        text.and_then(|text| regent_access::NamedToken::parse_all(&text))
            .map_err(|error| anyhow!("named_tokens_file: {}: {error}", file.display()))?;
    }
    for target in &config.notifications {
        target.url().and_then(|_| target.key()).map_err(|error| anyhow!("notifications: {}: {error}", target.name))?;
        regent_archive::system_trust(target.ca_file.as_deref())?;
    }
    Ok(())
}

/// The engine of the member's own server, if it has one.
pub fn make_engine(config: &Config, me: MemberId) -> anyhow::Result<Option<Arc<dyn DatabaseEngine>>> {
    let Some(engine) = config.engine_config(me).map_err(|message| anyhow!(message))? else { return Ok(None) };
    let engine = engine_of(config.engine, engine)?;
    if let Some(source) = &config.move_in {
        ExternalPrimary::trust_configured_ca(&*engine, source);
    }
    Ok(Some(engine))
}

pub fn engine_of(kind: EngineKind, config: regent_engine::Config) -> anyhow::Result<Arc<dyn DatabaseEngine>> {
    Ok(match kind {
        EngineKind::Mysql => Arc::new(Mysql::new(config)?),
        EngineKind::Mariadb => Arc::new(Mariadb::new(config)?),
        EngineKind::Postgres => Arc::new(Postgres::new(config)?),
    })
}

/// Loads or issues the certificate of member `id`, or of a joining member that has no ID yet.
pub fn load_tls(config: &Config, id: Option<MemberId>) -> anyhow::Result<Tls> {
    let holder = id.map_or(Holder::Newcomer, Holder::Member);
    Ok(match &config.tls {
        TlsFiles::Files { ca, cert, key } => Tls::load(ca, cert, key)?,
        TlsFiles::Authority { ca, ca_key } => Tls::issue(ca, ca_key, &config.cluster, holder)?,
        TlsFiles::Development { development } => {
            let members: Vec<(u64, String)> = config.members.iter().map(|member| (member.id, member.name.clone())).collect();
            // The lock makes agents that start together on one host share one CA.
            fs::create_dir_all(development).with_context(|| format!("cannot create {}", development.display()))?;
            let dir = fs::open(development)?;
            dir.lock().with_context(|| format!("cannot lock {}", development.display()))?;
            certs::create(development, &config.cluster, &members)?;
            drop(dir);
            tracing::warn!(directory = %development.display(), "Development certificates: not for production");
            Tls::issue(&development.join("ca.pem"), &development.join("ca.key"), &config.cluster, holder)?
        }
    })
}
