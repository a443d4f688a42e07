//! Volumes with a slow `fsync`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::MYSQL;
use crate::support::TestDir;
use crate::support::cluster::Cluster;
use crate::support::sql::{run, wait_for};

/// An `LD_PRELOAD` library that delays each sync of a cloned file by a second.
const SLOW_FSYNC_C: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdarg.h>
#include <string.h>
#include <unistd.h>
static char slow[65536];
static int track(const char *path, int fd) {
    if (fd >= 0 && fd < (int) sizeof slow) slow[fd] = strstr(path, "/data.new/") != 0;
    return fd;
}
#define OPEN(name) int name(const char *path, int flags, ...) { \
    va_list more; va_start(more, flags); int mode = va_arg(more, int); va_end(more); \
    return track(path, ((int (*)(const char *, int, ...)) dlsym(RTLD_NEXT, #name))(path, flags, mode)); }
OPEN(open)
OPEN(open64)
#define SYNC(name) int name(int fd) { \
    if (fd >= 0 && fd < (int) sizeof slow && slow[fd]) sleep(1); \
    return ((int (*)(int)) dlsym(RTLD_NEXT, #name))(fd); }
SYNC(fsync)
SYNC(fdatasync)
"#;

fn install_slow_fsync(machine: &TestDir) {
    let real = |path: &str| machine.real_path(Path::new(path));
    let source = real("/slow.c");
    fs::write(&source, SLOW_FSYNC_C).expect("write");
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(real("/slow.so")).arg(&source).status().expect("run cc");
    assert!(built.success(), "{built}");
    let server = machine.real_path(&machine.binary("mysqld"));
    fs::rename(&server, server.with_extension("real")).expect("rename the binary");
    fs::write(&server, "#!/bin/sh\nLD_PRELOAD=/slow.so exec \"$0.real\" \"$@\"\n").expect("write");
    fs::set_permissions(&server, fs::Permissions::from_mode(0o755)).expect("make it executable");
}

#[tokio::test]
#[ignore = "takes some minutes: make patience"]
async fn clone_of_many_tables_does_not_time_out_while_syncing() {
    let cluster = Cluster::multi_machine(&MYSQL, "mysql-slow-volume", 2, install_slow_fsync);
    cluster.bootstrap().await;
    let mut app = cluster.client(0).await;
    for table in 0..150 {
        run(&mut app, &format!("CREATE TABLE many{table} (id INT PRIMARY KEY); INSERT INTO many{table} VALUES (1)"))
            .await
            .expect("write");
    }
    cluster.members[1].host.kill9();
    cluster.reclone(1, 0).await;
    cluster.follow(1, 0, true).await.expect("follow");
    wait_for(&mut cluster.admin(1).await, "SELECT COUNT(*) FROM app_db.many149", 1).await;
}
