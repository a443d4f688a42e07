//! Bootstrap on a slow volume.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use regent_core::{EngineKind, MemberId};
use regent_engine::Postgres;
use regent_engine::traits::Lifecycle as _;

use super::cluster::config;
use crate::support::ports::Ports;
use crate::support::{TestDir, TestHost};

#[tokio::test]
#[ignore = "takes three minutes: make patience"]
async fn slow_initdb_does_not_time_out() {
    let machine = TestDir::new(EngineKind::Postgres, "pg-slow-volume").another_machine();
    let initdb = machine.real_path(&machine.binary("initdb"));
    fs::rename(&initdb, initdb.with_extension("real")).expect("rename the binary");
    fs::write(&initdb, "#!/bin/sh\nsleep 150\nexec \"$0.real\" \"$@\"\n").expect("write");
    fs::set_permissions(&initdb, fs::Permissions::from_mode(0o755)).expect("make it executable");

    let (host, ports) = (TestHost::new(&machine, "m1"), Ports::reserve());
    let engine = Postgres::new(config(&host, MemberId(1), ports.server(0))).expect("a valid configuration");
    engine.initialise(&host, &[MemberId(1)]).await.expect("initialise");
    host.start(&engine).await;
}
