use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::*;

/// Serves an agent's API, and returns its address. Only a leader answers the request for the cluster's status.
async fn agent(is_leader: bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).await.expect("read");
            let body = match String::from_utf8_lossy(&request[..length]).contains("/patroni") {
                true => json!({ "regent": { "leader": is_leader } }).to_string(),
                false if is_leader => json!(ClusterView::default()).to_string(),
                false => std::future::pending().await,
            };
            let reply = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(reply.as_bytes()).await.expect("write");
        }
    });
    address
}

#[tokio::test]
async fn slow_agent_is_not_awaited_once_the_leader_has_answered() {
    let api_addresses = vec![agent(false).await, agent(true).await];
    let site = Site { api_addresses, token_file: PathBuf::new(), tls: None, state: RwLock::default() };
    // The slow agent's own deadline starts later than this one.
    let other = timeout(STATUS_TIMEOUT, site.fetch()).await.expect("no wait for the slow agent").expect("a status");
    assert!(other.is_from_leader);
}

#[test]
fn source_site_tracking_is_interrupted_by_a_long_leader_absence_or_an_upstream_change() {
    let site = Site { api_addresses: Vec::new(), token_file: PathBuf::new(), tls: None, state: RwLock::default() };
    let reply_at = |second, from_leader| {
        let mut state = site.write();
        state.from_leader = from_leader;
        state.record_reply(Clocks::default().plus(Duration::from_secs(second)));
    };
    site.set_followed(site.upstream());
    for (second, from_leader, expected) in
        [(0, true, true), (9, true, true), (18, false, true), (20, false, false), (21, true, false)]
    {
        reply_at(second, from_leader);
        assert_eq!(site.is_continuous(), expected, "{second} s");
    }
    site.set_followed(SiteUpstream { source: Some("a2:3306".to_owned()), lineage: None });
    assert!(!site.is_continuous(), "a change of upstream breaks continuity");
    site.set_followed(site.upstream());
    assert!(site.is_continuous());
}
