//! Turns an `AdmissionReview` into a response and an outcome to report.

use serde_json::{Value, json};

use super::{KnownImage, Options, Refusal, adoption, first_pod, inject};
use crate::names;

/// The answer to one review.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// The `AdmissionReview` to send.
    pub review: Value,
    /// What was decided.
    pub outcome: Outcome,
}

/// What was decided.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The pod is changed.
    Injected,
    /// Nothing to do: not asked for, or there already.
    Skipped,
    /// Refused; the owner shall have an Event, unless the request was a dry run.
    Refused {
        /// One word.
        reason: &'static str,
        /// For people.
        message: String,
        /// The StatefulSet, as an object reference; `None` for a dry run or a pod without one.
        owner: Option<Box<Value>>,
    },
    /// A StatefulSet that asked for Regent asks no more. Allowed, unless its cluster runs.
    Leaves,
    /// A StatefulSet was judged by its pod template, and stays as it is. Whoever asked has the answer.
    Judged {
        /// Why it is refused.
        refusal: Option<String>,
    },
}

/// A body that is no review of this API version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the body is not an AdmissionReview of admission.k8s.io/v1 with a request: {0}")]
pub struct NoReview(pub &'static str);

/// Answers one review.
///
/// # Errors
/// When the body is none.
pub fn answer(body: &Value, known: &[KnownImage], options: &Options) -> Result<Answer, NoReview> {
    if body["apiVersion"] != "admission.k8s.io/v1" || body["kind"] != "AdmissionReview" {
        return Err(NoReview("wrong apiVersion or kind"));
    }
    let request = &body["request"];
    let uid = request["uid"].as_str().ok_or(NoReview("no request.uid"))?;
    let object = &request["object"];
    let mut response = json!({ "uid": uid, "allowed": true });
    let outcome = match (object["kind"].as_str(), request["operation"].as_str()) {
        (Some("Pod"), Some("CREATE")) if asks(&object["metadata"]) => decide(request, object, &mut response, known, options),
        (Some("StatefulSet"), Some("CREATE" | "UPDATE")) if asks(&object["spec"]["template"]["metadata"]) => {
            judge(request, &mut response, known, options)
        }
        (Some("StatefulSet"), Some("UPDATE")) if would_leave_regent(request) => Outcome::Leaves,
        _ => Outcome::Skipped,
    };
    Ok(Answer { review: reviewed(&response), outcome })
}

/// Refuses a StatefulSet for what its pods alone do not show.
#[must_use]
pub fn refusal(request: &Value, why: String) -> Answer {
    let mut response = json!({ "uid": request["uid"] });
    refuse(&mut response, &why);
    Answer { review: reviewed(&response), outcome: Outcome::Judged { refusal: Some(why) } }
}

/// Allows `request` with a JSON patch.
pub(crate) fn patched(request: &Value, patch: &Value) -> Value {
    let patch = base64(patch.to_string().as_bytes());
    reviewed(&json!({ "uid": request["uid"], "allowed": true, "patchType": "JSONPatch", "patch": patch }))
}

fn reviewed(response: &Value) -> Value {
    json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response })
}

/// Whether a StatefulSet that exists asks for Regent now, and has not before.
pub(crate) fn joins(request: &Value) -> bool {
    let old = &request["oldObject"];
    old.is_object() && !asks(&old["spec"]["template"]["metadata"])
}

/// The name that a StatefulSet's cluster has, and the one that it would have; `None` if they are the same.
pub(crate) fn renames(request: &Value) -> Option<(String, String)> {
    let old = &request["oldObject"];
    let (from, to) = (cluster_of(old), cluster_of(&request["object"]));
    (asks(&old["spec"]["template"]["metadata"]) && from != to).then(|| (from.to_owned(), to.to_owned()))
}

/// The name that the label gives the cluster of a StatefulSet; without one it has the set's.
pub(crate) fn cluster_of(set: &Value) -> &str {
    let label = set["spec"]["template"]["metadata"]["labels"][names::CLUSTER].as_str();
    label.or_else(|| set["metadata"]["name"].as_str()).unwrap_or_default()
}

fn asks(metadata: &Value) -> bool {
    metadata["labels"][names::INJECT] == names::ENABLED
}

fn decide(request: &Value, pod: &Value, response: &mut Value, known: &[KnownImage], options: &Options) -> Outcome {
    match inject(pod, known, options) {
        Ok(injection) => {
            warn(response, &injection.warnings);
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

/// Whether the pods of a StatefulSet could be injected. Kubernetes ends a running pod before it makes the next: one that is
/// refused then is too late.
fn judge(request: &Value, response: &mut Value, known: &[KnownImage], options: &Options) -> Outcome {
    let injection = inject(&first_pod(&request["object"]), known, options);
    let refusal = match injection {
        Err(refusal) => refusal.to_string(),
        Ok(_) if would_leave_data(request) => Refusal::ExistingData.to_string(),
        Ok(injection) => match adoption::of_several(request) {
            Some(refusal) => refusal.to_string(),
            None => {
                warn(response, &injection.warnings);
                return Outcome::Judged { refusal: None };
            }
        },
    };
    refuse(response, &refusal);
    Outcome::Judged { refusal: Some(refusal) }
}

/// Whether databases that run without Regent would be ended for empty ones, and nobody said that this is meant.
fn would_leave_data(request: &Value) -> bool {
    let (old, new) = (&request["oldObject"]["spec"], &request["object"]["spec"]["template"]["metadata"]);
    let runs_without = old.is_object() && !asks(&old["template"]["metadata"]) && old["replicas"] != 0;
    runs_without && new["annotations"][names::EXISTING_DATA].is_null()
}

/// Whether members would come back one by one as servers of their own, while the others still serve: by a rollback, most likely.
fn would_leave_regent(request: &Value) -> bool {
    asks(&request["oldObject"]["spec"]["template"]["metadata"]) && request["object"]["spec"]["replicas"] != 0
}

fn warn(response: &mut Value, warnings: &[String]) {
    if !warnings.is_empty() {
        response["warnings"] = json!(warnings.iter().map(|text| format!("regent: {text}")).collect::<Vec<_>>());
    }
}

fn refuse(response: &mut Value, message: &str) {
    response["allowed"] = json!(false);
    response["status"] =
        json!({ "status": "Failure", "reason": "Invalid", "code": 422, "message": format!("regent: {message}") });
}

/// A reference to who made the pod.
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

/// Base64, as the API wants a patch.
fn base64(bytes: &[u8]) -> String {
    match json!(k8s_openapi::ByteString(bytes.to_vec())) {
        Value::String(text) => text,
        _ => String::new(),
    }
}
