//! The admission policy of the chart, as helm renders it; installed once for all tests.

use std::path::Path;
use std::process::Command;

use serde_json::json;
use tokio::sync::OnceCell;

use super::{Server, is_denied, wait_for};

static INSTALLED: OnceCell<()> = OnceCell::const_new();

impl Server {
    /// Installs the policy, and waits until the API server enforces it.
    pub(crate) async fn install_policy(&self) {
        INSTALLED.get_or_init(install).await;
        let slices = self.slices_path();
        self.create(&slices, Self::new_slice("probe-v4", "regent")).await;
        wait_for("the policy refuses a non-numeric epoch", || async {
            let path = format!("{slices}/probe-v4");
            let mut probe = self.admin.get(&path).await.expect("the probe");
            probe["metadata"]["annotations"]["regent.dev/epoch"] = json!("x");
            is_denied(&self.admin.put(&path, &probe, super::TIMEOUT).await).then_some(())
        })
        .await;
    }
}

async fn install() {
    let chart = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../charts/regent");
    // Without `--kube-version`, a helm built from source assumes that the cluster is too old.
    let script = "set -o pipefail; helm template regent \"$1\" --kube-version 1.36.0 --namespace regent-system \
                  --show-only templates/policy.yaml \
                  | kubectl --kubeconfig \"$REGENT_TEST_KUBECONFIG\" apply --server-side --force-conflicts -f -";
    let output = Command::new("bash").args(["-c", script, "policy"]).arg(chart).output().expect("bash");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "helm and kubectl must be on PATH (up.sh prints where they are): {stderr}");
}
