//! A member of a test cluster of any engine.

use std::sync::Arc;

use regent_core::{EngineKind, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Config, Donor, EngineError, Postgres, Upstream};
use tokio_util::sync::CancellationToken;

use super::tls::share_certificate;
use super::wait::TIMEOUT;
use super::{TestDir, TestHost};

/// Lets a [`Member`] hold its engine in either form. MySQL and MariaDB tests use a trait object, but PostgreSQL tests need the
/// concrete type.
pub(crate) trait AsEngine {
    fn as_engine(&self) -> &dyn DatabaseEngine;
}

impl AsEngine for Arc<dyn DatabaseEngine> {
    fn as_engine(&self) -> &dyn DatabaseEngine {
        &**self
    }
}

impl AsEngine for Postgres {
    fn as_engine(&self) -> &dyn DatabaseEngine {
        self
    }
}

pub(crate) struct Member<E> {
    pub(crate) id: MemberId,
    pub(crate) port: u16,
    pub(crate) host: TestHost,
    pub(crate) engine: E,
    pub(crate) config: Config,
}

impl<E: AsEngine> Member<E> {
    /// A member without data. Index 0 is m1.
    pub(crate) fn new(
        machine: &Arc<TestDir>,
        index: usize,
        engine: fn(Config) -> Result<E, EngineError>,
        configure: impl FnOnce(&TestHost, MemberId) -> Config,
    ) -> Self {
        let id = MemberId(index as u64 + 1);
        let host = TestHost::new(machine, &format!("m{}", id.0));
        let config = configure(&host, id);
        Self { id, port: config.port, host, engine: engine(config.clone()).expect("a valid configuration"), config }
    }

    /// Creates the cluster's first data directory, and starts the server on it.
    pub(crate) async fn bootstrap(&self, members: &[Self]) {
        let ids: Vec<MemberId> = members.iter().map(|member| member.id).collect();
        self.engine.as_engine().initialise(&self.host, &ids).await.expect("initialise");
        self.start(members).await;
    }

    /// Starts the server, and recovers the relay log of MySQL or MariaDB. Then tells the other members how to verify the server's
    /// certificate.
    pub(crate) async fn start(&self, members: &[Self]) {
        let engine = self.engine.as_engine();
        self.host.start(engine).await;
        if engine.kind() != EngineKind::Postgres {
            engine.recover(&self.host, TIMEOUT).await.expect("recover");
        }
        self.publish_tls(members).await;
    }

    pub(crate) async fn publish_tls(&self, members: &[Self]) {
        let others = members.iter().filter(|other| other.id != self.id);
        let others = others.map(|other| (other.engine.as_engine().wire(), &other.host));
        share_certificate((self.id, self.engine.as_engine(), &self.host), others).await;
    }

    pub(crate) fn as_donor(&self, bytes: Option<u64>) -> Donor {
        Donor { member: self.id, host: "127.0.0.1".into(), port: self.port, bytes, keeps_log: true, stream: None }
    }

    pub(crate) fn as_upstream(&self, members: &[Self], required_acks: u32, acknowledges: bool) -> Upstream {
        Upstream {
            member: self.id,
            host: "127.0.0.1".into(),
            port: self.port,
            acknowledges,
            unsynced: false,
            members: members.iter().map(|member| member.id).collect(),
            required_acks,
            primary_position: None,
            heartbeat_ms: 500,
            superseded: CancellationToken::new(),
        }
    }
}
