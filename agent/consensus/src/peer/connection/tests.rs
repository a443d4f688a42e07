use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

use super::*;

type Outcome = Result<(Answer, Option<Connection<DuplexStream>>), Failed>;

fn pair() -> (Connection<DuplexStream>, DuplexStream) {
    let (near, far) = duplex(1000);
    (Connection::new(near, Arc::default()), far)
}

fn request(bytes: usize) -> Request<Full<Bytes>> {
    Request::post("/").body(Full::new(vec![b'x'; bytes].into())).unwrap()
}

/// The peer reads once, and `says` this.
async fn exchange(near: Connection<DuplexStream>, far: &mut DuplexStream, bytes: usize, says: &str) -> Outcome {
    let serve = async {
        assert!(far.read(&mut [0; 1000]).await.unwrap() > 0);
        far.write_all(says.as_bytes()).await.unwrap();
    };
    tokio::join!(near.exchange(request(bytes), 100), serve).0
}

#[tokio::test]
async fn one_connection_carries_one_exchange_after_the_other() {
    let (mut near, mut far) = pair();
    for word in ["one", "two"] {
        let says = format!("HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n{word}");
        let (answer, kept) = exchange(near, &mut far, 10, &says).await.unwrap();
        assert_eq!(answer.body, word);
        near = kept.unwrap().rest().wake().await.unwrap();
    }
}

#[tokio::test]
async fn none_follows_on_half_a_request_or_on_a_last_answer() {
    for (bytes, head) in [(100_000, "403 Forbidden"), (10, "200 OK\r\nconnection: close")] {
        let (near, mut far) = pair();
        let says = format!("HTTP/1.1 {head}\r\ncontent-length: 2\r\n\r\nno");
        let (answer, kept) = exchange(near, &mut far, bytes, &says).await.unwrap();
        assert!(answer.body == "no" && kept.is_none(), "{head}");
    }
}

#[tokio::test]
async fn a_request_counts_as_unheard_only_if_the_peer_had_gone_before_it() {
    let (near, _) = pair();
    assert!(matches!(near.exchange(request(10), 100).await, Err(Failed::NotSent(_))));
    let (near, mut far) = pair();
    let (outcome, _) = tokio::join!(near.exchange(request(10), 100), async move { far.read_u8().await });
    assert!(matches!(outcome, Err(Failed::Sent(_))));
}

#[tokio::test]
async fn either_side_hears_when_the_other_ends_an_idle_one() {
    let (near, far) = pair();
    let (ended, idle) = (Arc::clone(&near.ended), near.rest());
    drop(far);
    ended.notified().await;
    assert!(idle.is_closed() && idle.wake().await.is_none());
    let (near, mut far) = pair();
    drop(near.rest());
    far.read_u8().await.expect_err("closed");
}
