//! Encryption at rest, with a keyring file on each machine.

use std::fs;
use std::path::Path;

use regent_engine::traits::Backup as _;
use regent_engine::{Config, Mysql};

use super::MYSQL;
use crate::support::TestDir;
use crate::support::cluster::Cluster;
use crate::support::sql::{query_int, run, wait_for};
use crate::support::wait::TIMEOUT;

const COUNT_SECRET_ROWS: &str = "SELECT COUNT(*) FROM app_db.secret WHERE v = 'known to few'";

/// Configures the keyring component as MySQL's manual says, next to the binary and the plugins. Each machine has its own key file.
fn install_keyring(machine: &TestDir) {
    let real = |path: &str| machine.real_path(Path::new(path));
    let layouts = [("/usr/sbin", "/usr/lib/mysql/plugin"), ("/opt/servers/bin", "/opt/servers/lib/plugin")];
    let has_keyring = |plugins: &str| real(plugins).join("component_keyring_file.so").exists();
    let (binaries, plugins) = layouts.into_iter().find(|(_, plugins)| has_keyring(plugins)).expect("find the keyring component");
    let keyring = machine.subdir("keys").join("ring");
    fs::write(real(binaries).join("mysqld.my"), r#"{"components": "file://component_keyring_file"}"#).expect("write");
    let settings = format!(r#"{{"path": "{}", "read_only": false}}"#, keyring.display());
    fs::write(real(plugins).join("component_keyring_file.cnf"), settings).expect("write");
}

#[tokio::test]
async fn encrypted_tables_are_included_in_clones_and_base_backups() {
    let cluster = Cluster::multi_machine(&MYSQL, "mysql-encrypted", 2, install_keyring);
    cluster.bootstrap().await;
    let mut app = cluster.client(0).await;
    let table = "CREATE TABLE secret (id INT PRIMARY KEY, v VARCHAR(100)) ENCRYPTION = 'Y'; INSERT INTO secret VALUES (1, 'known to few')";
    run(&mut app, table).await.expect("an encrypted table");
    let replica = &cluster.members[1];
    let is_encrypted =
        "SELECT COUNT(*) FROM information_schema.INNODB_TABLESPACES WHERE NAME = 'app_db/secret' AND ENCRYPTION = 'Y'";
    // The first clone is received by the member's own server. The second, without a data directory, needs a temporary server.
    for has_data in [true, false] {
        replica.host.kill9();
        if !has_data {
            fs::remove_dir_all(replica.host.real_path(&replica.host.data_dir())).expect("delete the data directory");
        }
        cluster.reclone(1, 0).await;
        cluster.follow(1, 0, true).await.expect("follow");
        let mut reader = cluster.admin(1).await;
        wait_for(&mut reader, COUNT_SECRET_ROWS, 1).await;
        assert_eq!(query_int(&mut reader, is_encrypted).await, 1);
    }

    cluster.engine(1).admit_clients(true, TIMEOUT).await.expect("admit connections on the donor");
    let host = replica.host.sibling("base");
    let [port, admin_port] = [cluster.ports.server(2), cluster.ports.admin(2)];
    let config = Config { data_dir: host.data_dir(), run_dir: host.run_dir(), port, admin_port, ..replica.config.clone() };
    let server = Mysql::new(config).expect("an engine");
    let temporary = server.temporary_server_ops().expect("backups");
    temporary.copy_for_backup(&host, &cluster.donor(1)).await.expect("copy the replica");
    host.swap_in().await;
    host.start(&server).await;
    temporary.detach(TIMEOUT).await.expect("detach from the primary");
    assert!(temporary.scan_all_tables(TIMEOUT).await.expect("scan all tables") > 1);
    host.kill9();

    // The replica must still start after both servers have written to the keyring file.
    replica.host.kill9();
    cluster.start(1).await;
    assert_eq!(query_int(&mut cluster.admin(1).await, COUNT_SECRET_ROWS).await, 1);
}
