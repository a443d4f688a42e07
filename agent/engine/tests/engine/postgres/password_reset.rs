//! Resetting lost passwords on existing data.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use regent_engine::traits::{Accounts as _, Health as _, Replication as _};
use regent_engine::{Config, Host as _, Postgres, Secret, SyncRule};
use regent_supervisor::protocol::Rpc;

use super::cluster::{Cluster, config};
use crate::support::TestHost;
use crate::support::wait::TIMEOUT;

/// Makes a member's sockets available at the path that its server uses, as in a pod.
pub(crate) struct SocketLink(PathBuf);

impl SocketLink {
    pub(crate) fn new(host: &TestHost) -> Self {
        let dir = host.run_dir();
        std::fs::create_dir_all(dir.parent().expect("the member's directory")).expect("create the directory");
        symlink(host.real_path(&dir), &dir).expect("link to the sockets");
        Self(dir)
    }
}

impl Drop for SocketLink {
    fn drop(&mut self) {
        let _result = std::fs::remove_file(&self.0);
        // Remove the member's directory, and the test's once it is empty.
        for dir in self.0.ancestors().skip(1).take(2) {
            let _result = std::fs::remove_dir(dir);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_passwords_are_reset_and_servers_resume() {
    let mut cluster = Cluster::new("pg-reset-login", 2).await;
    let _links: Vec<SocketLink> = cluster.members.iter().map(|member| SocketLink::new(&member.host)).collect();
    for index in [1, 0] {
        let member = &mut cluster.members[index];
        member.kill_tree();
        let before = config(&member.host, member.id, member.port);
        // The application's password is unchanged, because it was not generated for the cluster.
        let new_config = Config { admin_password: Secret::new("an'other"), replication_password: Secret::new("third"), ..before };
        member.engine = Postgres::new(new_config).expect("an engine");
        let reset = member.engine.password_reset_start(&Secret::new("made"));
        member.host.call_supervisor(Rpc::Start(reset.start), TIMEOUT).await.expect("start the server");
        member.host.wait_ready(&member.engine).await;
    }
    let primary = &cluster.members[0].engine;
    primary.promote(&SyncRule::none(), TIMEOUT).await.expect("promote");
    primary.probe_connect(TIMEOUT).await.expect("connect with the agent's new password");
    cluster.follow(1, true).await;
    cluster.wait_attached(0).await;
    super::connect_app(cluster.members[0].port).await.expect("connect with the application's unchanged password");
    // The new passwords have replicated, so the replica now starts normally.
    cluster.members[1].stop().await;
    cluster.members[1].host.start(&cluster.members[1].engine).await;
    cluster.members[1].engine.probe_connect(TIMEOUT).await.expect("connect with the agent's new password");
}
