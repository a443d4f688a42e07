//! Builds the agent's configuration from the environment.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use regent_core::state::Tags;
use regent_engine::postgres::InitdbArgs;

use super::accounts::{Application, ExtraAccount, PasswordFiles};
use super::{API_PORT, Environment, PEER_PORT, READ_ONLY_PORT, READ_WRITE_PORT};
use crate::config::{ApplicationConfig, Config, Database, Listen, Me, OtherConfig, PeerConfig, Supervisor, TlsFiles};

/// The size of the server's main cache, unless the user's parameters set it.
const CACHE_MB: u64 = 64;
/// How long the router holds a new connection while the primary changes, ms.
const ROUTER_HOLD_MS: u64 = 10_000;

/// How long the primary of a deleted pod keeps serving before it switches over. The delay is just over two kube-proxy sync
/// periods (2200 ms by default), so that kube-proxy is idle and applies the switchover immediately.
///
/// Deleting a pod changes its EndpointSlices one by one. kube-proxy applies the first change at once and the rest one
/// `minSyncPeriod` later. It is idle after a second period.
fn switchover_delay_ms(period_seconds: u16) -> u64 {
    u64::from(period_seconds) * 2_000 + 200
}

/// The drain period, during which a former primary keeps no client sessions. The default assumes a kube-proxy sync period of one
/// second, so a longer sync period extends it.
fn drain_ms(period_seconds: u16) -> u64 {
    crate::config::default_drain_ms() + u64::from(period_seconds.saturating_sub(1)) * 1_000
}

impl Environment {
    /// The configuration of a bootstrap member or a joining member.
    pub(crate) fn config(self, bootstraps: bool, passwords: PasswordFiles) -> Config {
        let own_address = |port: u16| format!("{}.{}.{}.svc:{port}", self.pod.name, self.subdomain, self.pod.namespace);
        let (peer, api, database) = (own_address(PEER_PORT), own_address(API_PORT), own_address(self.port));
        let id = bootstraps.then_some(self.first_member_id);
        let own_entry = id.map(|id| PeerConfig {
            id,
            name: self.pod.name.clone(),
            peer: peer.clone(),
            api: api.clone(),
            database: database.clone(),
            witness: false,
            tags: Tags::default(),
        });
        let member = Me { id, name: self.pod.name.clone(), peer: Some(peer), api: Some(api), database: Some(database) };
        let secret = |name: &str| self.secrets_dir.join(name);
        // Only warn: rejecting unsupported options would break clusters that were created while all options were ignored.
        let initdb = InitdbArgs::read(&self.initdb_args);
        if bootstraps && !initdb.refused.is_empty() {
            tracing::warn!(
                options = initdb.refused.join(" "),
                "POSTGRES_INITDB_ARGS: ignoring options other than locale and encoding"
            );
        }
        let application = self.accounts.application.as_ref().zip(passwords.application).map(|(application, password_file)| {
            let Application { user, database, owner, reader, .. } = application.clone();
            let to_config =
                |extra: Option<ExtraAccount>, password_file| extra.map(|extra| OtherConfig { user: extra.user, password_file });
            let (owner, reader) = (to_config(owner, passwords.owner), to_config(reader, passwords.reader));
            ApplicationConfig { user, password_file, database, owner, reader }
        });
        Config {
            engine: self.engine,
            member,
            directory: self.state_dir.clone(),
            exchange: self.exchange_dir.clone(),
            listen: Listen {
                host: self.wildcard_address(),
                peer: PEER_PORT,
                api: API_PORT,
                read_write: READ_WRITE_PORT,
                read_only: Some(READ_ONLY_PORT),
            },
            members: own_entry.into_iter().collect(),
            join: self.join_addresses(),
            database: Some(Database {
                data_dir: self.data_dir.clone(),
                run_dir: self.run_dir.clone(),
                port: self.port,
                admin_port: self.admin_port,
                sandbox: Default::default(),
                listen: None,
                admin_password_file: secret("admin"),
                replication_password_file: secret("replication"),
                application,
                root_password_file: passwords.root,
                root_host: self.root_host.clone(),
                name: self.accounts.database.clone(),
                initdb_args: initdb.good.join(" "),
                init_scripts: self.init_scripts.clone(),
                cache_mb: CACHE_MB,
                server_settings: self.server_settings.clone(),
                server_settings_file: None,
                client_rules: None,
                client_rules_file: self.client_rules_dir.as_ref().map(|dir| dir.join("pg_hba.conf")),
                client_maps: None,
                client_maps_file: self
                    .client_rules_dir
                    .as_ref()
                    .map(|dir| dir.join("pg_ident.conf"))
                    .filter(|file| file.exists()),
            }),
            supervisor: Some(Supervisor {
                socket: self.supervisor_socket.clone(),
                command: self.server_command.clone(),
                user: None,
                root: None,
            }),
            tls: TlsFiles::Authority { ca: secret("ca.crt"), ca_key: secret("ca.key") },
            token_file: Some(secret("token")),
            named_tokens_file: None,
            fencing_file: None,
            virtual_ip: None,
            proxy_token_file: Some(secret("proxy-token")),
            notifications: self.notifications.clone(),
            performance: self.performance_sampling,
            namespace: Some(self.pod.namespace.clone()),
            token_needs_tls: self.token_needs_tls,
            settings: self.settings.clone(),
            tags: Tags::default(),
            witness: false,
            router_allow: regent_access::Network::all_addresses(),
            router_hold_ms: ROUTER_HOLD_MS,
            drain_ms: drain_ms(self.kube_proxy_sync_seconds),
            tell_client_addresses: false,
            hand_over_delay_ms: switchover_delay_ms(self.kube_proxy_sync_seconds),
            grace_ms: self.grace_seconds.saturating_mul(1000),
            verify_percent: self.verify_percent,
            move_in: None,
            backup: self.backup.clone(),
            sidecar_backups: self.sidecar_backups.clone(),
            join_remedy: (self.ordinal == 0 && !bootstraps).then(|| self.stale_record_hint()),
            cluster: self.cluster,
        }
    }

    /// The configuration of a witness, which never bootstraps the cluster and has no database server.
    pub(crate) fn witness_config(self) -> Config {
        let mut config = self.config(false, PasswordFiles::default());
        config.member.database = None;
        Config { witness: true, database: None, supervisor: None, join_remedy: None, hand_over_delay_ms: 0, ..config }
    }

    /// The hint for a pod 0 that cannot join. It joins only if the ConfigMap records a bootstrap, and that record outlives the
    /// volumes.
    fn stale_record_hint(&self) -> String {
        format!(
            "ConfigMap {0}-regent shows that the cluster is already bootstrapped: if all its volumes are gone, delete Service \
             {0}-primary and its EndpointSlices, then remove the key `founded` from the ConfigMap, then delete this pod",
            self.cluster
        )
    }

    /// The agent listens on all addresses, because `kubectl port-forward` uses loopback and other clients use the pod's address.
    fn wildcard_address(&self) -> IpAddr {
        match self.pod.addresses.iter().any(IpAddr::is_ipv6) {
            true => Ipv6Addr::UNSPECIFIED.into(),
            false => Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    /// The addresses at which a joining member looks for the cluster. The controller's headless Service, which also lists unready
    /// pods, comes first. The pod's own Service follows.
    fn join_addresses(&self) -> Vec<String> {
        let mut services = vec![format!("{}-peers", self.cluster), self.subdomain.clone()];
        services.dedup();
        services.iter().map(|service| format!("{service}.{}.svc:{PEER_PORT}", self.pod.namespace)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::environment::tests::read;

    #[test]
    fn joining_member_uses_dns_names_and_tries_the_peers_service_before_the_nodes_service() {
        let config = read(&[]).unwrap().config(false, PasswordFiles::default());
        config.check().unwrap();
        assert_eq!(config.own_info().database_address, "db-2.db-nodes.shop.svc:5432");
        assert_eq!(config.join, ["db-peers.shop.svc:7001", "db-nodes.shop.svc:7001"]);
        assert_eq!((config.configured_id(), config.is_bootstrap_member()), (None, false));
    }

    #[test]
    fn bootstrap_member_is_the_only_initial_member() {
        let config = read(&[]).unwrap().config(true, PasswordFiles::default());
        config.check().unwrap();
        assert_eq!((config.is_bootstrap_member(), config.members.len()), (true, 1));
    }

    #[test]
    fn agent_listens_on_the_wildcard_address_of_the_pods_ip_family() {
        assert_eq!(read(&[]).unwrap().config(false, PasswordFiles::default()).listen.host.to_string(), "0.0.0.0");
        let dual = read(&[("POD_IPS", "10.1.2.3,fd00::3")]).unwrap();
        assert_eq!(dual.pod.addresses.len(), 2);
        assert_eq!(dual.config(false, PasswordFiles::default()).listen.host.to_string(), "::");
    }

    #[test]
    fn unsupported_initdb_arguments_are_dropped() {
        let given = [("REGENT_INITDB_ARGS", "--auth-host=md5 --locale=de_DE.UTF-8")];
        let database = read(&given).unwrap().config(true, PasswordFiles::default()).database.unwrap();
        assert_eq!(database.initdb_args, "--locale=de_DE.UTF-8");
    }

    #[test]
    fn switchover_delay_and_drain_follow_the_kube_proxy_period() {
        let delay = |seconds| read(&[("REGENT_PROXIES_SYNC_SECONDS", seconds)]).unwrap().config(false, PasswordFiles::default());
        assert_eq!((delay("").hand_over_delay_ms, delay("10").hand_over_delay_ms), (2_200, 20_200));
        assert_eq!((delay("").drain_ms, delay("10").drain_ms), (4_000, 13_000));
    }

    #[test]
    fn api_token_requires_tls_only_if_the_environment_variable_is_true() {
        let needs =
            |value| read(&[("REGENT_TOKEN_NEEDS_TLS", value)]).unwrap().config(false, PasswordFiles::default()).token_needs_tls;
        assert_eq!((needs(""), needs("true"), needs("false")), (false, true, false));
    }

    #[test]
    fn settings_are_read_from_the_regent_settings_variable() {
        let config = read(&[("REGENT_SETTINGS", "{\"lease_ms\": 4000}")]).unwrap().config(false, PasswordFiles::default());
        assert_eq!(config.settings.lease_ms, 4000);
    }
}
