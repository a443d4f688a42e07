//! Tracks which builds this member runs, and whether other binaries have been installed since.

use std::sync::Arc;
use std::time::Duration;

use regent_core::builds::{Build, Builds};
use regent_supervisor::protocol::{Hello, Rpc, RpcReply};
use regent_sys::build;

use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn initial_builds() -> Builds {
    let mut builds = Builds::default();
    builds.agent = Build::new(build::VERSION, build::commit());
    builds
}

pub(crate) fn note_supervisor(shared: &Shared, hello: &Hello) {
    let build = hello.build.as_deref().map(|(version, commit)| Build::new(version, commit)).unwrap_or_default();
    shared.builds.send_modify(|builds| (builds.supervisor, builds.server_replaced) = (Some(build), hello.server_replaced));
}

pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        crate::tick::sleep(CHECK_INTERVAL).await;
        refresh(&shared, CHECK_INTERVAL).await;
    }
}

pub(crate) async fn refresh(shared: &Shared, timeout: Duration) {
    let is_replaced = build::is_replaced(std::process::id());
    shared.builds.send_modify(|builds| builds.agent_replaced = is_replaced);
    if let Some(host) = shared.host.get()
        && let Ok(RpcReply::Hello(hello)) = host.call_supervisor(Rpc::hello(), timeout).await
    {
        note_supervisor(shared, &hello);
    }
}
