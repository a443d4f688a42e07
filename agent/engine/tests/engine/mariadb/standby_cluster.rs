//! A standby cluster, which copies the first site with a dump, replicates from it and is then promoted.

use std::iter::once;

use regent_core::MemberId;
use regent_engine::{Demoted, ExternalServer, Secret, SourceEndpoint, SyncRule};

use super::MARIADB;
use crate::support::cluster::Cluster;
use crate::support::sql::{insert, wait_for};
use crate::support::tls::share_certificate;
use crate::support::wait::TIMEOUT;

/// The server of `other`, as an external primary of the member at `index`.
async fn external_primary(cluster: &Cluster, index: usize, other: usize) -> Box<dyn ExternalServer> {
    let (member, other) = (&cluster.members[index], &cluster.members[other]);
    share_certificate((MemberId::SOURCE, &*other.engine, &other.host), once((member.engine.replication_tls(), &member.host)))
        .await;
    let (login, password) = ("regent".to_owned(), Secret::new(MARIADB.admin_password));
    let (host, port) = ("127.0.0.1".to_owned(), other.config.port);
    let source = SourceEndpoint { host, port, login, password, is_site: true, closed_by_hand: false };
    member.engine.external_server(&source).expect("an external primary")
}

/// Regent's test writes for semi-synchronous replication and its replication accounts are binlogged as rows. Those rows differ
/// between the sites, which must not break replication.
#[tokio::test]
async fn internal_writes_replicate_between_sites() {
    let mut cluster = Cluster::serving(&MARIADB, "mariadb-site", 2).await;
    cluster.enable_semi_sync().await;
    let mut second = Cluster::empty(&MARIADB, "mariadb-site2", 3);
    cluster.members.push(second.members.pop().expect("m3"));
    let (first_site, second_site) = ([MemberId(1), MemberId(2)], [MemberId(3)]);

    let site = external_primary(&cluster, 2, 0).await;
    site.create_member_accounts(&second_site).await.expect("admit m3");
    let standby = &cluster.members[2];
    assert!(site.copy(&standby.host, &second_site).await.expect("copy the first site"));
    standby.host.swap_in().await;
    cluster.start(2).await;
    cluster.follow(2, 0, false).await.expect("follow the first site");
    cluster.engine(0).confirm_sync_rule(TIMEOUT).await.expect("confirm the sync rule");
    insert(&mut cluster.client(0).await, 1).await.expect("write");
    wait_for(&mut cluster.admin(2).await, "SELECT COUNT(*) FROM app_db.t", 1).await;

    let Demoted::Fenced(position) = cluster.engine(0).demote(TIMEOUT).await.expect("demote") else { panic!("not fenced") };
    cluster.freeze_receiver(2, Some(&position)).await;
    cluster.engine(2).promote(&SyncRule::none(), TIMEOUT).await.expect("promote m3");
    external_primary(&cluster, 0, 2).await.create_member_accounts(&first_site).await.expect("create accounts for the first site");
    cluster.follow(0, 2, false).await.expect("follow the second site");
    insert(&mut cluster.client(2).await, 2).await.expect("write at the second site");
    wait_for(&mut cluster.admin(0).await, "SELECT COUNT(*) FROM app_db.t", 2).await;
}
