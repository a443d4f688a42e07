//! The baseline's failover script for MySQL and MariaDB.

use std::fs;

use anyhow::{Context as _, Result};
use regent_chaos::workload::Session;
use regent_core::EngineKind;

use super::servers::Servers;

/// Creates the script's account without writing to the binlog, because each server runs this SQL itself.
const INIT_SQL: &str = "SET SESSION sql_log_bin=0;\n\
    CREATE DATABASE IF NOT EXISTS floor;\n\
    CREATE USER IF NOT EXISTS floor@'%' IDENTIFIED BY 'floor';\n\
    GRANT ALL ON *.* TO floor@'%' WITH GRANT OPTION;\n";

/// Initializes the three data directories.
pub(super) fn initialise(servers: &Servers) -> Result<()> {
    for index in 0..3 {
        let args: &[&str] = match servers.engine {
            EngineKind::Mysql => &["/usr/sbin/mysqld", "--no-defaults", "--initialize-insecure", "--datadir=/regent/data"],
            _ => &[
                "/usr/bin/mariadb-install-db",
                "--no-defaults",
                "--force",
                "--skip-test-db",
                "--auth-root-authentication-method=normal",
                "--datadir=/regent/data",
            ],
        };
        servers.run(index, &args.iter().map(|&arg| arg.to_owned()).collect::<Vec<_>>())?;
        fs::write(servers.server(index).dir.join("init.sql"), INIT_SQL).context("write the init file")?;
    }
    Ok(())
}

/// The server's command line, with the same durability as the Regent cluster.
pub(super) fn arguments(servers: &Servers, index: usize) -> Vec<String> {
    let (binary, engine_args): (&str, &[&str]) = match servers.engine {
        EngineKind::Mysql => (
            "/usr/sbin/mysqld",
            &[
                "--mysqlx=OFF",
                "--gtid-mode=ON",
                "--enforce-gtid-consistency=ON",
                "--plugin-load-add=semisync_source.so",
                "--plugin-load-add=semisync_replica.so",
                "--loose-rpl-semi-sync-source-timeout=4294967295",
                "--loose-rpl-semi-sync-replica-enabled=ON",
                "--skip-replica-start",
                "--super-read-only=ON",
            ],
        ),
        _ => (
            "/usr/sbin/mariadbd",
            &[
                "--rpl-semi-sync-master-timeout=4294967295",
                "--rpl-semi-sync-master-wait-point=AFTER_SYNC",
                "--rpl-semi-sync-slave-enabled=ON",
                "--log-slave-updates=ON",
                "--skip-slave-start",
                // Makes a killed primary roll back its unacknowledged transactions during crash recovery, with no manual step.
                "--init-rpl-role=SLAVE",
                "--read-only=ON",
            ],
        ),
    };
    let mut args = vec![binary.to_owned(), "--no-defaults".to_owned()];
    args.extend(
        [
            "--datadir=/regent/data",
            "--socket=/regent/sock",
            "--pid-file=/regent/pid",
            "--init-file=/regent/init.sql",
            "--log-bin=binlog",
            "--relay-log=relay",
            "--binlog-format=ROW",
            "--sync-binlog=1",
            "--innodb-flush-log-at-trx-commit=1",
            "--innodb-buffer-pool-size=64M",
            "--bind-address=127.0.0.1",
            "--secure-file-priv=NULL",
        ]
        .map(str::to_owned),
    );
    args.extend([format!("--port={}", servers.server(index).port), format!("--server-id={}", index + 1)]);
    args.extend(engine_args.iter().map(|&arg| arg.to_owned()));
    if servers.engine == EngineKind::Mariadb {
        args.retain(|arg| !arg.starts_with("--secure-file-priv"));
    }
    args
}

/// Stops receiving, applies the relay log, enables semi-synchronous replication and allows writes.
pub(super) async fn promote(engine: EngineKind, session: &mut Session) -> Result<()> {
    let steps: &[&str] = match engine {
        EngineKind::Mysql => &[
            "STOP REPLICA IO_THREAD",
            "DO WAIT_FOR_EXECUTED_GTID_SET((SELECT REPLACE(IFNULL(MAX(RECEIVED_TRANSACTION_SET), ''), '\\n', '') \
             FROM performance_schema.replication_connection_status), 10)",
            "STOP REPLICA",
            "SET GLOBAL rpl_semi_sync_source_enabled=ON",
            "SET GLOBAL read_only=OFF",
        ],
        _ => &[
            "STOP SLAVE IO_THREAD",
            "SET @received = (SELECT IFNULL(MAX(Gtid_IO_Pos), '') FROM information_schema.SLAVE_STATUS)",
            "DO MASTER_GTID_WAIT(@received, 10)",
            "STOP SLAVE",
            "SET GLOBAL rpl_semi_sync_master_enabled=ON",
            "SET GLOBAL read_only=OFF",
        ],
    };
    for step in steps {
        session.execute((*step).to_owned()).await.with_context(|| (*step).to_owned())?;
    }
    Ok(())
}

/// Replicates from another server. Set `demote` if this server was the primary or is new.
pub(super) async fn follow(engine: EngineKind, session: &mut Session, port: u16, demote: bool) -> Result<()> {
    let steps: Vec<String> = match engine {
        EngineKind::Mysql => vec![
            "STOP REPLICA".to_owned(),
            "SET GLOBAL rpl_semi_sync_source_enabled=OFF".to_owned(),
            "SET GLOBAL super_read_only=ON".to_owned(),
            format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, SOURCE_USER='floor', \
                 SOURCE_PASSWORD='floor', SOURCE_AUTO_POSITION=1, SOURCE_SSL=1, SOURCE_CONNECT_RETRY=1"
            ),
            "START REPLICA".to_owned(),
        ],
        _ => {
            let position = if demote { "MASTER_DEMOTE_TO_SLAVE=1" } else { "MASTER_USE_GTID=slave_pos" };
            vec![
                "STOP SLAVE".to_owned(),
                "SET GLOBAL rpl_semi_sync_master_enabled=OFF".to_owned(),
                "SET GLOBAL read_only=ON".to_owned(),
                format!(
                    "CHANGE MASTER TO MASTER_HOST='127.0.0.1', MASTER_PORT={port}, MASTER_USER='floor', \
                     MASTER_PASSWORD='floor', MASTER_CONNECT_RETRY=1, {position}"
                ),
                "START SLAVE".to_owned(),
            ]
        }
    };
    for step in steps {
        session.execute(step.clone()).await.with_context(|| step)?;
    }
    Ok(())
}
