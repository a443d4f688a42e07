//! The S3 client against a local HTTP server that behaves as the S3 specification allows.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream};

use super::{Repository, StoreSettings};

const MISSING_CHECKSUM_REPLY: &str =
    "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters";

#[derive(Clone, Copy, PartialEq)]
enum Bucket {
    ObjectLock,
    /// Accepts uploads at 10 MiB a second.
    Slow,
}

async fn serve(stream: TcpStream, bucket: Bucket) -> std::io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).await? > 2 {}
    let mut left: usize = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap().parse().unwrap();
    while left > 0 {
        left -= stream.read_exact(&mut vec![0; left.min(1 << 20)]).await?;
        if bucket == Bucket::Slow {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let is_refused = bucket == Bucket::ObjectLock && !head.contains("\nx-amz-checksum-sha256:");
    let (status, body) = if is_refused { ("400 Bad Request", MISSING_CHECKSUM_REPLY) } else { ("200 OK", "") };
    let reply = format!("HTTP/1.1 {status}\r\netag: \"1\"\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    stream.write_all(reply.as_bytes()).await
}

fn repository(bucket: Bucket) -> Repository {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(256 << 10).and_then(|()| socket.bind(([127, 0, 0, 1], 0).into())).unwrap();
    let (address, listener) = (socket.local_addr().unwrap(), socket.listen(8).unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, bucket));
        }
    });
    let options = tempfile::NamedTempFile::new().unwrap();
    let keys = "aws_access_key_id = a\naws_secret_access_key = b\naws_region = r\nread_timeout = 3s";
    std::fs::write(&options, format!("aws_endpoint = http://{address}\n{keys}\n")).unwrap();
    let options_file = Some(options.path().to_owned());
    Repository::open(&StoreSettings { store: "s3://bucket/path".to_owned(), options_file, key_file: None }).unwrap()
}

#[tokio::test]
async fn a_bucket_with_object_lock_gets_checksums() {
    repository(Bucket::ObjectLock).put("piece", "rows").await.unwrap();
}

#[tokio::test]
async fn slow_upload_does_not_time_out_while_it_makes_progress() {
    repository(Bucket::Slow).put("part", vec![7; 40 << 20]).await.unwrap();
}
