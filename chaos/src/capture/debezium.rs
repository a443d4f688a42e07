//! The Debezium engine as CDC consumer: `chaos/debezium/ReadChanges.java`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use regent_core::EngineKind;

use crate::cluster::Cluster;
use crate::workload::TABLE;

/// The command line without the router's address. Offsets and schema history are in files, and survive a restart.
pub(super) fn command(cluster: &Cluster, home: &Path) -> Command {
    let file = |name: &str| cluster.base_dir().join(name).display().to_string();
    let mut command = Command::new("java");
    command.args(["-Xmx512m", "-cp", &home.join("target/dependency/*").display().to_string()]);
    command.args([home.join("ReadChanges.java"), home.join(cluster.engine().as_str()).with_extension("properties")]);
    command.arg(format!("offset.storage.file.filename={}", file("debezium-offsets")));
    command.arg(format!("schema.history.internal.file.filename={}", file("debezium-schemas")));
    command
}

pub(super) fn address_args(router: SocketAddr) -> Vec<String> {
    vec![format!("database.hostname={}", router.ip()), format!("database.port={}", router.port())]
}

/// The additional grants and the publication that Debezium needs. It creates its own slot.
pub(super) fn grants(engine: EngineKind) -> Vec<String> {
    match engine {
        EngineKind::Postgres => {
            vec![format!("GRANT SELECT ON {TABLE} TO reader"), format!("CREATE PUBLICATION reader FOR TABLE {TABLE}")]
        }
        EngineKind::Mysql | EngineKind::Mariadb => vec!["GRANT SELECT, RELOAD, SHOW DATABASES ON *.* TO reader@'%'".to_owned()],
    }
}
