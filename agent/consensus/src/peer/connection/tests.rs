use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

use super::*;

type Outcome = Result<(HttpReply, Option<Connection<DuplexStream>>), SendError>;

fn connected_pair() -> (Connection<DuplexStream>, DuplexStream) {
    let (client, peer) = duplex(1000);
    (Connection::new(client, Arc::default()), peer)
}

fn request(bytes: usize) -> Request<Full<Bytes>> {
    Request::post("/").body(Full::new(vec![b'x'; bytes].into())).unwrap()
}

/// The peer reads once, then writes `response`.
async fn exchange(client: Connection<DuplexStream>, peer: &mut DuplexStream, bytes: usize, response: &str) -> Outcome {
    let serve = async {
        assert!(peer.read(&mut [0; 1000]).await.unwrap() > 0);
        peer.write_all(response.as_bytes()).await.unwrap();
    };
    tokio::join!(client.exchange(request(bytes), 100), serve).0
}

#[tokio::test]
async fn connection_is_reused_for_consecutive_requests() {
    let (mut client, mut peer) = connected_pair();
    for word in ["one", "two"] {
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n{word}");
        let (reply, reusable) = exchange(client, &mut peer, 10, &response).await.unwrap();
        assert_eq!(reply.body, word);
        client = reusable.unwrap().into_idle().reactivate().await.unwrap();
    }
}

#[tokio::test]
async fn connection_is_not_reused_after_an_early_error_or_a_close_header() {
    for (bytes, head) in [(100_000, "403 Forbidden"), (10, "200 OK\r\nconnection: close")] {
        let (client, mut peer) = connected_pair();
        let response = format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nno");
        let (reply, reusable) = exchange(client, &mut peer, bytes, &response).await.unwrap();
        assert!(reply.body == "no" && reusable.is_none(), "{head}");
    }
}

#[tokio::test]
async fn failed_request_counts_as_unsent_only_if_the_connection_was_already_closed() {
    let (client, _) = connected_pair();
    assert!(matches!(client.exchange(request(10), 100).await, Err(SendError::NotSent(_))));
    let (client, mut peer) = connected_pair();
    let (outcome, _) = tokio::join!(client.exchange(request(10), 100), async move { peer.read_u8().await });
    assert!(matches!(outcome, Err(SendError::Sent(_))));
}

#[tokio::test]
async fn either_side_detects_the_close_of_an_idle_connection() {
    let (client, peer) = connected_pair();
    let (on_close, idle) = (Arc::clone(&client.on_close), client.into_idle());
    drop(peer);
    on_close.0.notified().await;
    assert!(idle.is_closed() && idle.reactivate().await.is_none());
    let (client, mut peer) = connected_pair();
    drop(client.into_idle());
    peer.read_u8().await.expect_err("closed");
}
