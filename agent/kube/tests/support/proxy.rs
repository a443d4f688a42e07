//! A TCP proxy in front of the API server, which can drop or hang connections.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The state of the link to the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    Open,
    /// Connections are closed immediately.
    Closed,
    /// Existing connections are closed. New ones are accepted, but never get a reply.
    Hung,
}

pub(crate) struct Proxy {
    link: watch::Sender<Link>,
    /// A client configuration that connects through the proxy.
    pub(crate) config: kube::Config,
}

impl Proxy {
    pub(crate) async fn start(config: &kube::Config) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("read the listener's address");
        let uri = &config.cluster_url;
        let upstream = format!("{}:{}", uri.host().expect("a host"), uri.port_u16().unwrap_or(443));
        let (link, mut receiver) = watch::channel(Link::Open);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, upstream.clone(), receiver.clone()));
                receiver.mark_unchanged();
            }
        });
        Self { link, config: proxied_config(config, address) }
    }

    pub(crate) fn set(&self, link: Link) {
        self.link.send_replace(link);
    }
}

/// Returns a copy of `config` that connects to `proxy`. The certificate is still checked against the API server's own name.
fn proxied_config(config: &kube::Config, proxy: SocketAddr) -> kube::Config {
    let name = config.tls_server_name.clone().or_else(|| config.cluster_url.host().map(str::to_owned));
    let mut config = config.clone();
    config.cluster_url = format!("https://{proxy}").parse().expect("an address");
    config.tls_server_name = name;
    config
}

async fn forward(mut client: TcpStream, server: String, mut link: watch::Receiver<Link>) {
    let state = *link.borrow_and_update();
    match state {
        Link::Closed => {}
        Link::Hung => {
            // Read nothing until the link state changes.
            let _closed = link.changed().await;
        }
        Link::Open => {
            let Ok(mut server) = TcpStream::connect(server).await else { return };
            tokio::select! {
                _ = copy_bidirectional(&mut client, &mut server) => {}
                _ = link.wait_for(|state| *state != Link::Open) => {}
            }
        }
    }
}
