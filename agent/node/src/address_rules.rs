//! Collects a member's access rules that depend on client addresses, and whether its router hides those addresses. Used by
//! `regent check` and `regentctl doctor`.

use std::time::Duration;

use regent_access::address_rules::{AddressRules, Forwarder, Rule, bypass_warnings, remote_clients};
use regent_core::{EngineKind, MemberId};
use regent_engine::client_rules::account_rule;
use regent_engine::traits::DatabaseEngine;
use tokio::net::lookup_host;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::config::Config;
use crate::external::split_address;
use crate::setup::make_engine;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn collect(config: &Config, me: MemberId, engine: Option<&dyn DatabaseEngine>) -> AddressRules {
    let mut found = AddressRules::default();
    let (rules, router, is_transparent) =
        tokio::join!(read_rules(config, engine), describe_router(config), forwards_client_addresses(config, me, engine));
    found.rules = rules;
    found.forwarders.extend((!is_transparent).then_some(router));
    found
}

/// The warnings of `regent check` about address rules that clients can bypass through the router.
pub fn warnings(config: &Config) -> anyhow::Result<Vec<String>> {
    let Some(database) = config.database.as_ref().filter(|_| !config.witness) else { return Ok(Vec::new()) };
    let me = config.configured_id().unwrap_or(MemberId(1));
    // Connect only if the supervisor runs. Otherwise an unknown process on the server's port could get Regent's password.
    let is_running = config.supervisor.as_ref().is_some_and(|supervisor| supervisor.socket.exists());
    let engine = make_engine(config, me)?.filter(|_| is_running);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let found = runtime.block_on(Box::pin(async move { collect(config, me, engine.as_deref()).await }));
    // Do not wait for the runtime's threads, because a pending DNS lookup would delay the exit.
    runtime.shutdown_background();

    let has_remote_root = database.root_password_file.is_some() && database.root_host != "localhost";
    let configured = Vec::from_iter(has_remote_root.then(|| account_rule("root", &database.root_host, false)));
    let bypassed = bypass_warnings(found.rules.as_ref().unwrap_or(&configured), &found.forwarders);
    let mut warnings: Vec<_> = bypassed.iter().map(|text| format!("{text}: restrict its clients with `router_allow`")).collect();
    if is_running && found.rules.is_none() {
        warnings.push("the server does not answer, so the hosts of its accounts were not checked".to_owned());
    }
    Ok(warnings)
}

async fn read_rules(config: &Config, engine: Option<&dyn DatabaseEngine>) -> Option<Vec<Rule>> {
    if config.engine != EngineKind::Postgres {
        let rules = engine?.account_rules(LOOKUP_TIMEOUT).await;
        return rules.inspect_err(|error| tracing::info!(%error, "Cannot check the address rules")).ok();
    }
    let Some(source) = config.database.as_ref()?.rules_source().ok()? else { return Some(Vec::new()) };
    let Ok(Ok(Ok(rules))) = timeout(LOOKUP_TIMEOUT, spawn_blocking(move || source.read())).await else { return None };
    Some(rules.address_rules())
}

async fn describe_router(config: &Config) -> Forwarder {
    let me = config.own_info();
    let address = if me.witness { me.peer_address } else { me.database_address };
    let resolved = timeout(LOOKUP_TIMEOUT, lookup_host(address)).await.into_iter().flatten().flatten();
    let clients = remote_clients(config.listen.host, config.router_allow.clone());
    Forwarder::new(format!("the router of {}", me.name), resolved.map(|address| address.ip()).collect(), clients)
}

/// Whether the server learns the clients' addresses by the PROXY protocol. A witness never sends them.
async fn forwards_client_addresses(config: &Config, me: MemberId, engine: Option<&dyn DatabaseEngine>) -> bool {
    let Some(server) = engine.and_then(DatabaseEngine::proxy_protocol).filter(|_| config.tell_client_addresses) else {
        return config.tell_client_addresses && !config.witness;
    };
    let Ok((host, port)) = split_address(&config.database_address()) else { return false };
    server.accepts_proxy_protocol(me, (&host, port), LOOKUP_TIMEOUT).await.unwrap_or(false)
}
