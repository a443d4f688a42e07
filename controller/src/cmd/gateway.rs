//! `regent-controller gateway`: connects the web console to the agents.

use std::sync::Arc;

use anyhow::Context;
use kube::Config;
use kube::config::AuthInfo;
use regent_controller::client::Clients;
use regent_controller::gateway::Gateway;

use super::args::GatewayArgs;
use super::https;

pub(crate) async fn run(args: GatewayArgs) -> anyhow::Result<()> {
    let mut config = Config::infer().await.context("find the API server")?;
    let own_client = Clients::new(config.clone())?.acting;
    config.auth_info = AuthInfo::default();
    let watched = args.watch_namespaces.into_iter().filter(|name| !name.is_empty()).collect();
    let gateway = Gateway::new(own_client, Clients::new(config)?.acting, watched);
    https::serve(Arc::new(gateway), args.port, args.http_port, args.cert_dir).await
}
