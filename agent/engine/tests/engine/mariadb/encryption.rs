//! Encryption at rest, with the same key file on all machines.

use std::fs;
use std::path::Path;

use super::MARIADB;
use crate::support::cluster::{Cluster, ServerSpec};
use crate::support::sql::{query_int, run, wait_for};

const ENCRYPTED: ServerSpec = ServerSpec {
    server_settings: &[
        ("plugin_load_add", "file_key_management"),
        ("file_key_management_filename", "{volume}/keys"),
        ("innodb_encrypt_tables", "ON"),
        ("innodb_encrypt_log", "ON"),
    ],
    ..MARIADB
};

const KEYS: &str = "1;a7addd9adea9978fda19f21e6be987880e68ac92632ca052e5bb42b1a506939a\n";

#[tokio::test]
async fn encrypted_tables_are_cloned() {
    let cluster = Cluster::empty(&ENCRYPTED, "mariadb-encrypted", 2);
    for member in &cluster.members {
        let keys = member.host.real_path(Path::new(&member.host.expand_dir_setting("{volume}/keys")));
        fs::remove_dir(&keys).and_then(|()| fs::write(&keys, KEYS)).expect("write the key file");
    }
    cluster.bootstrap().await;
    let mut app = cluster.client(0).await;
    let table =
        "CREATE TABLE secret (id INT PRIMARY KEY, v VARCHAR(100)) ENCRYPTED = YES; INSERT INTO secret VALUES (1, 'known to few')";
    run(&mut app, table).await.expect("an encrypted table");
    cluster.members[1].host.kill9();
    cluster.reclone(1, 0).await;
    cluster.follow(1, 0, true).await.expect("follow");
    let mut reader = cluster.admin(1).await;
    wait_for(&mut reader, "SELECT COUNT(*) FROM app_db.secret WHERE v = 'known to few'", 1).await;
    let is_encrypted = "SELECT COUNT(*) FROM information_schema.INNODB_TABLESPACES_ENCRYPTION WHERE NAME = 'app_db/secret' AND ENCRYPTION_SCHEME = 1";
    assert_eq!(query_int(&mut reader, is_encrypted).await, 1);
}
