//! Checks that the admission policies still reject updates of the primary Service and its EndpointSlices that carry an older
//! epoch. A missing policy would otherwise go unnoticed until a stalled former primary resumes and points the primary Service
//! back at itself.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::admissionregistration::v1::{ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding};
use kube::Client;
use kube::api::Api;
use tokio_util::sync::CancellationToken;

use crate::client::{ApiError, call};
use crate::metrics::Metrics;

/// The chart's policies. Each has a binding of the same name.
pub const POLICIES: [&str; 2] = ["regent-primary-epoch", "regent-primary-epoch-service"];
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Why the policy `name` is not enforced. `None` if it is.
pub async fn fault(client: &Client, name: &str) -> Result<Option<&'static str>, ApiError> {
    let policies: Api<ValidatingAdmissionPolicy> = Api::all(client.clone());
    if call(format!("read ValidatingAdmissionPolicy {name}"), policies.get_opt(name)).await?.is_none() {
        return Ok(Some("there is no such ValidatingAdmissionPolicy"));
    }
    let bindings: Api<ValidatingAdmissionPolicyBinding> = Api::all(client.clone());
    let binding = call(format!("read ValidatingAdmissionPolicyBinding {name}"), bindings.get_opt(name)).await?;
    let Some(spec) = binding.and_then(|binding| binding.spec) else { return Ok(Some("it has no binding")) };
    let denies = spec.validation_actions.iter().flatten().any(|action| action == "Deny");
    let binds = spec.policy_name.as_deref() == Some(name) && denies;
    Ok((!binds).then_some("its binding does not deny"))
}

/// Checks the policies every minute until `stop`, and reports the result in metrics and the log.
pub async fn watch(client: Client, metrics: Arc<Metrics>, stop: CancellationToken) {
    loop {
        for name in POLICIES {
            match fault(&client, name).await {
                Ok(fault) => {
                    if let Some(fault) = fault {
                        tracing::warn!(
                            policy = name,
                            fault,
                            "a former primary could take a primary Service back: run helm upgrade to recreate the policy"
                        );
                    }
                    metrics.policies.with_label_values(&[name]).set(i64::from(fault.is_none()));
                }
                // The state is unknown, so the metric keeps its value.
                Err(error) => tracing::warn!(%error, "cannot check whether the admission policies are enforced"),
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}
