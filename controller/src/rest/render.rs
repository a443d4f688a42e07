//! Renders Kubernetes objects as flat JSON for API clients.

use hyper::StatusCode;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use crate::database::connection::NEXT_PASSWORD;
use crate::database::readiness::UNOBSERVED;

/// The spec's fields, plus namespace, name, creation time, revision and status.
pub(super) fn database(mut object: Value) -> Value {
    let mut body = match object["spec"].take() {
        Value::Object(fields) => fields,
        _ => Map::new(),
    };
    if object["status"]["observedGeneration"] == UNOBSERVED {
        object["status"] = Value::Null;
    }
    let metadata = &object["metadata"];
    for (field, value) in [
        ("namespace", &metadata["namespace"]),
        ("name", &metadata["name"]),
        ("created", &metadata["creationTimestamp"]),
        ("revision", &metadata["resourceVersion"]),
        ("status", &object["status"]),
    ] {
        body.insert(field.to_owned(), value.clone());
    }
    Value::Object(body)
}

pub(super) fn backup(object: &Value) -> Value {
    // Show the CRD's default status, which has an empty state, as null.
    let status = Some(&object["status"]).filter(|status| status["state"] != "");
    json!({ "name": object["metadata"]["name"], "database": object["spec"]["database"], "status": status })
}

/// The decoded entries of an account's Secret.
pub(super) fn connection(object: &Value) -> Result<Value, Problem> {
    let secret: Secret = serde_json::from_value(object.clone())
        .map_err(|error| Problem::new(StatusCode::BAD_GATEWAY, &format!("read the Secret: {error}"), "retry the request"))?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    // Omits the pending password, which the server may not accept yet.
    let entries = secret.data.unwrap_or_default().into_iter().filter(|(key, _)| key != NEXT_PASSWORD);
    Ok(entries.map(|(key, value)| (key, json!(text(value.0)))).collect::<Map<_, _>>().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_flattens_the_database_object_and_decodes_the_connection_secret() {
        let object = json!({
            "metadata": { "name": "shop", "namespace": "prod", "resourceVersion": "7", "creationTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "engine": "mysql" }, "status": { "serving": "shop-0" },
        });
        let shown = database(object);
        assert_eq!(
            (&shown["engine"], &shown["name"], &shown["status"]["serving"]),
            (&json!("mysql"), &json!("shop"), &json!("shop-0"))
        );
        let secret = json!({ "data": { "password": "cMOk" } });
        assert_eq!(connection(&secret).unwrap(), json!({ "password": "pä" }));
    }
}
