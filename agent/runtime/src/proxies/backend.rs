//! Answers proxies. It runs on the API's threads, so logins never delay a lease renewal.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use regent_api::{ActError, ProxyBackend, ProxySessions};
use regent_core::switchover::Options;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Authority, DatabaseCa};
use regent_node::state::database_ca;
use regent_proxyapi::maintenance::FullView;
use regent_proxyapi::programs::StoredPrograms;
use regent_proxyapi::{
    Certificate, CertificateRequest, Login, Report, STORED_PROGRAMS_TIMEOUT, UserVariables, Verifier, View, Watch,
};
use rustls::pki_types::ServerName;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::shared::Shared;

/// The timeout of a query to the local server, including its wait behind earlier lookups.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(2);
const MAX_PENDING_LOOKUPS: usize = 1024;
const HOSTS_MAX: usize = 64;
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

pub(crate) struct AgentProxyBackend {
    shared: Arc<Shared>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    lookups: Semaphore,
}

impl AgentProxyBackend {
    pub(crate) fn new(shared: Arc<Shared>, engine: Option<Arc<dyn DatabaseEngine>>) -> Self {
        Self { shared, engine, lookups: Semaphore::new(MAX_PENDING_LOOKUPS) }
    }

    fn begin_lookup(&self) -> Result<(&dyn DatabaseEngine, SemaphorePermit<'_>), ActError> {
        let engine = self.engine.as_deref().filter(|_| self.shared.server_up.load(Ordering::Relaxed));
        let engine = engine.ok_or_else(|| unavailable("no database server runs on this member"))?;
        Ok((engine, self.lookups.try_acquire().map_err(|_| unavailable("too many lookups wait for this member's server"))?))
    }
}

#[async_trait]
impl ProxyBackend for AgentProxyBackend {
    async fn watch(&self, watch: Watch) -> Result<View, ActError> {
        Ok(self.shared.proxies.watch(watch, false).await?.view)
    }

    async fn watch_full(&self, watch: Watch) -> Result<FullView, ActError> {
        self.shared.proxies.watch(watch, true).await
    }

    fn record_report(&self, report: Report) {
        self.shared.proxies.record_report(report);
    }

    async fn verify_login(&self, login: Login) -> Result<Option<Verifier>, ActError> {
        if !is_user_account(&login.user) {
            return Ok(None);
        }
        let (engine, _permit) = self.begin_lookup()?;
        let verifiers = engine.password_verifiers(&login.user, login.proof.method, LOOKUP_DEADLINE).await.map_err(unavailable)?;
        Ok(verifiers.into_iter().find(|verifier| verifier.recover_key(&login.proof).is_some()))
    }

    async fn user_variables(&self) -> Result<UserVariables, ActError> {
        let (engine, _permit) = self.begin_lookup()?;
        let variables = engine.user_variables(LOOKUP_DEADLINE).await.map_err(unavailable)?;
        variables.ok_or_else(|| ActError::Invalid("the agent lists user variables only on MySQL".to_owned()))
    }

    async fn stored_programs(&self) -> Result<StoredPrograms, ActError> {
        let (engine, _permit) = self.begin_lookup()?;
        let definitions = engine.stored_programs(STORED_PROGRAMS_TIMEOUT).await.map_err(unavailable)?;
        let definitions = definitions
            .ok_or_else(|| ActError::Invalid("the agent lists stored programs only on MySQL and MariaDB".to_owned()))?;
        tokio::task::spawn_blocking(move || StoredPrograms::summarize(&definitions)).await.map_err(unavailable)
    }

    async fn issue_certificate(&self, request: CertificateRequest) -> Result<Certificate, ActError> {
        check_hosts(&request.hosts).map_err(ActError::Invalid)?;
        let failed = |error: io::Error| unavailable(format!("cannot issue a certificate: {error}"));
        let ca = database_ca::load(&self.shared.agent_dir).await.map_err(failed)?;
        issue_proxy_certificate(&ca.ok_or_else(|| unavailable("this member does not have the database CA"))?, &request.hosts)
            .map_err(failed)
    }

    async fn survey_sessions(&self) -> Vec<ProxySessions> {
        self.survey_for(Options::default()).await
    }

    async fn survey_for(&self, options: Options) -> Vec<ProxySessions> {
        let policy = self.shared.switchover_policy();
        self.shared.proxies.survey_sessions(policy.for_request(options, false).unwrap_or(policy).drain_timeout).await
    }
}

/// Issues a proxy's certificate from an ephemeral CA, which the database CA `ca` cross-signs. The CA that issues this member's
/// server certificate is not used, because replicas would then accept the proxy as this member.
fn issue_proxy_certificate(ca: &DatabaseCa, hosts: &[String]) -> io::Result<Certificate> {
    let issued = ca.endorse(Authority::ephemeral()?.issue(hosts, CERTIFICATE_LIFETIME)?)?;
    Ok(Certificate { key: issued.key.reveal().to_owned(), chain: issued.chain })
}

fn is_user_account(name: &str) -> bool {
    let is_member = name.strip_prefix("regent_m").is_some_and(|id| id.trim_end_matches("_async").parse::<u64>().is_ok());
    !is_member && !matches!(name, "regent" | "regent_clone") && !name.starts_with("regent_check") && !name.contains('\0')
}

fn check_hosts(hosts: &[String]) -> Result<(), String> {
    if hosts.is_empty() || hosts.len() > HOSTS_MAX {
        return Err(format!("a certificate names 1 to {HOSTS_MAX} hosts"));
    }
    let invalid = hosts.iter().find(|host| ServerName::try_from(host.as_str()).is_err());
    invalid.map_or(Ok(()), |host| Err(format!("{host:?} is not a host name or IP address")))
}

fn unavailable(reason: impl ToString) -> ActError {
    ActError::Unavailable(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regents_accounts_and_invalid_hosts_are_refused() {
        assert!(["app", "o'brien", "regent_app", "regent_monitor"].into_iter().all(is_user_account));
        assert!(
            !["regent", "regent_m1", "regent_m1_async", "regent_check", "regent_clone", "regent\0"]
                .into_iter()
                .any(is_user_account)
        );
        let is_valid = |host: &str| check_hosts(&[host.to_owned()]).is_ok();
        assert!(["localhost", "db.shop.svc", "10.0.0.1", "::1"].into_iter().all(is_valid));
        assert!(!["", "*.svc", "a b", "db:5432"].into_iter().any(is_valid));
    }
}
