//! Turns an `AdmissionReview` into a response and an outcome to report.

use serde_json::{Value, json};

use super::{KnownImage, Options, Refusal, adoption, first_pod, inject};
pub use crate::compat::inject_review::*;
use crate::names;

/// The response to an `AdmissionReview`, and what was decided.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// The `AdmissionReview` to send.
    pub review: Value,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The pod is changed.
    Injected,
    /// The object does not request injection, or is already injected.
    Skipped,
    /// The pod is refused. Its owner gets an Event, unless the request was a dry run.
    Refused {
        /// The reason code.
        reason: &'static str,
        message: String,
        /// The StatefulSet, as an object reference; `None` for a dry run or a pod without one.
        owner: Option<Box<Value>>,
    },
    /// An update removes the inject label from a StatefulSet. This is allowed unless its cluster is running.
    Leaves,
    /// A StatefulSet's pod template was validated, but not changed. The requester gets the result in the response.
    Judged {
        /// Why it is refused.
        refusal: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the body is not an AdmissionReview of admission.k8s.io/v1 with a request: {0}")]
pub struct InvalidReview(pub &'static str);

/// Answers the `AdmissionReview` in `body`: injects a pod, or validates the pod template of a StatefulSet.
pub fn answer(body: &Value, known: &[KnownImage], options: &Options) -> Result<Answer, InvalidReview> {
    if body["apiVersion"] != "admission.k8s.io/v1" || body["kind"] != "AdmissionReview" {
        return Err(InvalidReview("wrong apiVersion or kind"));
    }
    let request = &body["request"];
    let uid = request["uid"].as_str().ok_or(InvalidReview("no request.uid"))?;
    let object = &request["object"];
    let mut response = json!({ "uid": uid, "allowed": true });
    let outcome = match (object["kind"].as_str(), request["operation"].as_str()) {
        (Some("Pod"), Some("CREATE")) if has_inject_label(&object["metadata"]) => {
            review_pod(request, object, &mut response, known, options)
        }
        (Some("StatefulSet"), Some("CREATE" | "UPDATE")) if has_inject_label(&object["spec"]["template"]["metadata"]) => {
            review_stateful_set(request, &mut response, known, options)
        }
        (Some("StatefulSet"), Some("UPDATE")) if would_leave_regent(request) => Outcome::Leaves,
        _ => Outcome::Skipped,
    };
    Ok(Answer { review: envelope(&response), outcome })
}

/// Builds an answer that refuses a StatefulSet with `message`. The webhook uses it when the StatefulSet conflicts with existing
/// pods or objects, which [`answer`] does not see.
#[must_use]
pub fn refusal(request: &Value, message: String) -> Answer {
    let mut response = json!({ "uid": request["uid"] });
    refuse(&mut response, &message);
    Answer { review: envelope(&response), outcome: Outcome::Judged { refusal: Some(message) } }
}

/// Allows `request` with a JSON patch.
pub(crate) fn allow_with_patch(request: &Value, patch: &Value) -> Value {
    let patch = base64(patch.to_string().as_bytes());
    envelope(&json!({ "uid": request["uid"], "allowed": true, "patchType": "JSONPatch", "patch": patch }))
}

fn envelope(response: &Value) -> Value {
    json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response })
}

/// Whether an update adds the inject label to an existing StatefulSet.
pub(crate) fn adds_inject_label(request: &Value) -> bool {
    let old = &request["oldObject"];
    old.is_object() && !has_inject_label(&old["spec"]["template"]["metadata"])
}

/// The old and new cluster name, if an update changes it.
pub(crate) fn cluster_name_change(request: &Value) -> Option<(String, String)> {
    let old = &request["oldObject"];
    let (from, to) = (cluster_name(old), cluster_name(&request["object"]));
    (has_inject_label(&old["spec"]["template"]["metadata"]) && from != to).then(|| (from.to_owned(), to.to_owned()))
}

/// The cluster label of a StatefulSet's template, or else the StatefulSet's name.
pub(crate) fn cluster_name(set: &Value) -> &str {
    let label = set["spec"]["template"]["metadata"]["labels"][names::CLUSTER].as_str();
    label.or_else(|| set["metadata"]["name"].as_str()).unwrap_or_default()
}

fn has_inject_label(metadata: &Value) -> bool {
    metadata["labels"][names::INJECT] == names::ENABLED
}

fn review_pod(request: &Value, pod: &Value, response: &mut Value, known: &[KnownImage], options: &Options) -> Outcome {
    match inject(pod, known, options) {
        Ok(injection) => {
            add_warnings(response, &injection.warnings);
            if injection.patch.is_empty() {
                return Outcome::Skipped;
            }
            response["patchType"] = json!("JSONPatch");
            response["patch"] = json!(base64(json!(injection.patch).to_string().as_bytes()));
            Outcome::Injected
        }
        Err(refusal) => {
            let message = refusal.to_string();
            refuse(response, &message);
            let owner = (request["dryRun"] != true).then(|| owner(request, pod)).flatten().map(Box::new);
            Outcome::Refused { reason: refusal.reason(), message, owner }
        }
    }
}

/// Checks that a StatefulSet's pods can be injected. Refusing a pod is too late, because Kubernetes stops the old one first.
fn review_stateful_set(request: &Value, response: &mut Value, known: &[KnownImage], options: &Options) -> Outcome {
    let injection = inject(&first_pod(&request["object"]), known, options);
    let refusal = match injection {
        Err(refusal) => refusal.to_string(),
        Ok(_) if would_abandon_data(request) => Refusal::ExistingData.to_string(),
        Ok(injection) => match adoption::replica_count_refusal(request) {
            Some(refusal) => refusal.to_string(),
            None => {
                add_warnings(response, &injection.warnings);
                return Outcome::Judged { refusal: None };
            }
        },
    };
    refuse(response, &refusal);
    Outcome::Judged { refusal: Some(refusal) }
}

/// Whether empty databases would replace running unmanaged ones without the user's consent.
fn would_abandon_data(request: &Value) -> bool {
    let (old, new) = (&request["oldObject"]["spec"], &request["object"]["spec"]["template"]["metadata"]);
    let runs_unmanaged = old.is_object() && !has_inject_label(&old["template"]["metadata"]) && old["replicas"] != 0;
    runs_unmanaged && new["annotations"][names::EXISTING_DATA].is_null()
}

/// Whether an update without the inject label affects injected pods: the old template had the label, and `replicas` is not 0.
/// This can happen with `kubectl rollout undo`. The pods would restart one by one as standalone servers, while the remaining
/// members still serve clients.
fn would_leave_regent(request: &Value) -> bool {
    has_inject_label(&request["oldObject"]["spec"]["template"]["metadata"]) && request["object"]["spec"]["replicas"] != 0
}

fn add_warnings(response: &mut Value, warnings: &[String]) {
    if !warnings.is_empty() {
        response["warnings"] = json!(warnings.iter().map(|text| format!("regent: {text}")).collect::<Vec<_>>());
    }
}

fn refuse(response: &mut Value, message: &str) {
    response["allowed"] = json!(false);
    response["status"] =
        json!({ "status": "Failure", "reason": "Invalid", "code": 422, "message": format!("regent: {message}") });
}

/// A reference to the pod's controller.
fn owner(request: &Value, pod: &Value) -> Option<Value> {
    let owner = pod["metadata"]["ownerReferences"].as_array()?.iter().find(|owner| owner["controller"] == true)?;
    Some(json!({
        "apiVersion": owner["apiVersion"],
        "kind": owner["kind"],
        "name": owner["name"],
        "uid": owner["uid"],
        "namespace": request["namespace"],
    }))
}

fn base64(bytes: &[u8]) -> String {
    match json!(k8s_openapi::ByteString(bytes.to_vec())) {
        Value::String(text) => text,
        _ => String::new(),
    }
}
