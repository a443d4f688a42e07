//! The OpenAPI description. It is generated from the CRD types, so it always agrees with `kubectl explain`.

use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::database::backup::BackupState;
use crate::database::kind::{DatabaseSpec, DatabaseStatus, Recovery};

/// Path, method, summary, request schema, success status and response schema.
type Endpoint = (&'static str, &'static str, &'static str, Option<&'static str>, u16, &'static str);

const DATABASE_PATH: &str = "/api/v1/databases/{namespace}/{name}";

const ENDPOINTS: [Endpoint; 17] = [
    ("/api/v1/databases", "get", "List the databases that you may see.", None, 200, "Databases"),
    ("/api/v1/databases", "post", "Create a database. Idempotent.", Some("NewDatabase"), 201, "Database"),
    (DATABASE_PATH, "get", "Get a database and its status.", None, 200, "Database"),
    (
        DATABASE_PATH,
        "patch",
        "Change fields (RFC 7396). With If-Match, only if the database is unchanged.",
        Some("DatabaseSpec"),
        200,
        "Database",
    ),
    (
        DATABASE_PATH,
        "delete",
        "Delete the database, if `protected` is false. Volumes and backups are retained.",
        None,
        202,
        "Message",
    ),
    ("/connection", "get", "Get connection details. Needs permission to read Secrets.", None, 200, "Connection"),
    ("/backups", "get", "List backups and the point-in-time recovery window.", None, 200, "MadeBackups"),
    ("/backups", "post", "Start a backup, or a volume snapshot with `method: snapshot`.", Some("Name"), 201, "MadeBackup"),
    ("/restore", "post", "Restore into a new database.", Some("Restore"), 201, "Database"),
    (
        "/passwords",
        "post",
        "Rotate the passwords of all accounts. The Secrets get the new ones; the old ones stay valid for a grace period.",
        Some("NewPasswords"),
        202,
        "Message",
    ),
    ("/promote", "post", "Promote a standby. Needs permission to read Secrets.", Some("Promotion"), 202, "Message"),
    ("/switchover", "post", "Switch over to another member.", Some("Switchover"), 202, "Message"),
    (
        "/restore-in-place",
        "post",
        "Restore this database in place to a point in time; then confirm or undo the restore.",
        Some("BringBack"),
        202,
        "Message",
    ),
    ("/bring-back", "post", "Former name of restore-in-place.", Some("BringBack"), 202, "Message"),
    ("/upgrade", "post", "Upgrade all members to the version that one of them has tested.", Some("TriedVersion"), 202, "Message"),
    ("/api/v1/events", "get", "Stream database changes as server-sent events; resume with Last-Event-ID.", None, 200, "Database"),
    ("/openapi.json", "get", "This description.", None, 200, "Message"),
];

/// Builds the OpenAPI document. Version 3.1 accepts the generated JSON Schemas without conversion.
pub(super) fn document() -> Value {
    let mut paths = Map::new();
    for endpoint in &ENDPOINTS {
        let (path, method, ..) = *endpoint;
        let is_relative = !path.starts_with("/api") && path != "/openapi.json";
        let path = if is_relative { format!("{DATABASE_PATH}{path}") } else { path.to_owned() };
        let entry = paths.entry(path.clone()).or_insert_with(|| json!({}));
        entry[method] = operation(&path, endpoint);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Regent", "version": env!("CARGO_PKG_VERSION"),
            "description": "MySQL, MariaDB and PostgreSQL databases that survive the loss of a node. Your Kubernetes token \
                decides what you may do.",
        },
        "security": [{ "token": [] }],
        "paths": paths,
        "components": { "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } }, "schemas": schemas() },
    })
}

fn operation(path: &str, (_, method, summary, body, status, response): &Endpoint) -> Value {
    let reference = |name: &str| json!({ "$ref": format!("#/components/schemas/{name}") });
    let kind = if path == "/api/v1/events" { "text/event-stream" } else { "application/json" };
    let param = |location: &str, name: &str, required: bool| json!({ "in": location, "name": name, "required": required, "schema": { "type": "string" } });
    let mut parameters: Vec<Value> = ["namespace", "name"]
        .into_iter()
        .filter(|name| path.contains(&format!("{{{name}}}")))
        .map(|name| param("path", name, true))
        .collect();
    match (path, *method) {
        ("/api/v1/databases", "get") => {
            parameters.extend(["namespace", "limit", "continue"].map(|name| param("query", name, false)))
        }
        ("/api/v1/events", _) => {
            parameters.extend([param("query", "namespace", false), param("header", "Last-Event-ID", false)]);
        }
        (_, "get") if path.ends_with("/connection") => {
            parameters.extend(["account", "user"].map(|name| param("query", name, false)))
        }
        (DATABASE_PATH, "patch") => parameters.push(param("header", "If-Match", false)),
        (_, "post") if path != "/api/v1/databases" && !path.ends_with("/restore") => {
            parameters.push(param("header", "Idempotency-Key", false));
        }
        _ => {}
    }
    if *method != "get" {
        parameters.push(json!({ "in": "query", "name": "dryRun", "required": false, "schema": { "type": "boolean" } }));
    }
    let mut operation = json!({
        "summary": summary,
        "parameters": parameters,
        "responses": {
            status.to_string(): { "description": "Done.", "content": { kind: { "schema": reference(response) } } },
            "default": { "description": "The error and its remedy.", "content": { "application/problem+json": { "schema": reference("Problem") } } },
        },
    });
    if let Some(body) = body {
        operation["requestBody"] = json!({ "content": { "application/json": { "schema": reference(body) } } });
    }
    operation
}

fn schemas() -> Map<String, Value> {
    let mut generator =
        SchemaSettings::draft2020_12().with(|settings| settings.definitions_path = "/components/schemas".into()).into_generator();
    let types = [
        ("DatabaseSpec", generator.subschema_for::<DatabaseSpec>()),
        ("DatabaseStatus", generator.subschema_for::<DatabaseStatus>()),
        ("BackupState", generator.subschema_for::<BackupState>()),
        ("Recovery", generator.subschema_for::<Recovery>()),
    ];
    let mut schemas = generator.take_definitions(true);
    // Add the inlined schemas, which the generator omits from its definitions.
    for (name, schema) in types {
        schemas.entry(name).or_insert_with(|| schema.into());
    }
    let text = || json!({ "type": "string" });
    let reference = |name: &str| json!({ "$ref": format!("#/components/schemas/{name}") });
    let list = |name: &str| json!({ "type": "array", "items": reference(name) });
    let names = json!({ "name": text(), "namespace": text() });
    for (name, schema) in [
        (
            "NewDatabase",
            json!({ "allOf": [reference("DatabaseSpec"), { "type": "object", "required": ["name", "namespace"], "properties": names }] }),
        ),
        (
            "Database",
            json!({ "allOf": [reference("NewDatabase"), { "type": "object", "properties": {
                "created": text(), "revision": text(), "status": reference("DatabaseStatus"),
            } }] }),
        ),
        (
            "Databases",
            json!({ "type": "object", "properties": { "items": list("Database"), "continue": { "type": ["string", "null"] } } }),
        ),
        (
            "MadeBackup",
            json!({ "type": "object", "properties": { "name": text(), "database": text(), "status": reference("BackupState") } }),
        ),
        (
            "MadeBackups",
            json!({ "type": "object", "properties": { "recovery": reference("Recovery"), "items": list("MadeBackup") } }),
        ),
        ("Name", json!({ "type": "object", "properties": { "name": text(), "method": text(), "snapshotClass": text() } })),
        (
            "Connection",
            json!({ "type": "object", "additionalProperties": text(), "properties": {
            "uri": text(), "jdbc-uri": text(), "host": text(), "port": text(), "user": text(), "password": text(), "database": text(),
        } }),
        ),
        (
            "Restore",
            json!({ "type": "object", "required": ["name"], "description": "Any other Database field overrides the value of the source database.",
            "properties": { "name": text(), "namespace": text(), "at": { "type": "string", "format": "date-time" } } }),
        ),
        (
            "Switchover",
            json!({ "type": "object", "properties": { "to": { "type": "string", "description": "Name of a pod. Default: the best candidate." } } }),
        ),
        (
            "BringBack",
            json!({ "type": "object", "required": ["to"], "properties": { "to": { "type": "string", "description": "2026-11-21T10:00:00Z, latest, or before and a transaction; then done or undo." } } }),
        ),
        (
            "TriedVersion",
            json!({ "type": "object", "required": ["to"], "properties": { "to": { "type": "string", "description": "The version." } } }),
        ),
        (
            "NewPasswords",
            json!({ "type": "object", "properties": { "keep": { "type": "string", "description": "How long the old passwords stay valid, such as 1h or now. Default: 24h." } } }),
        ),
        ("Promotion", json!({ "type": "object", "properties": { "mode": { "enum": ["planned", "forced"] } } })),
        ("Message", json!({ "type": "object", "properties": { "message": text(), "requested": text() } })),
        (
            "Problem",
            json!({ "type": "object", "properties": {
            "type": text(), "title": text(), "status": { "type": "integer" }, "detail": text(), "remedy": text(),
        } }),
        ),
    ] {
        schemas.insert(name.to_owned(), schema);
    }
    schemas
}

#[cfg(test)]
mod tests {
    use hyper::Method;

    use super::super::route;
    use super::*;

    fn references(value: &Value, found: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Value::as_str).map(str::to_owned));
                fields.values().for_each(|value| references(value, found));
            }
            Value::Array(items) => items.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn every_documented_path_is_routed_and_every_schema_reference_resolves() {
        let document = document();
        let mut count = 0;
        for (path, methods) in document["paths"].as_object().unwrap() {
            for method in methods.as_object().unwrap().keys() {
                let url = path.replace("{namespace}", "prod").replace("{name}", "shop");
                let method = Method::from_bytes(method.to_ascii_uppercase().as_bytes()).unwrap();
                assert!(route::find(&method, &url).is_ok(), "{method} {path}");
                count += 1;
            }
        }
        assert_eq!(count, ENDPOINTS.len());
        let mut all = Vec::new();
        references(&document, &mut all);
        for reference in all {
            assert!(document.pointer(reference.trim_start_matches('#')).is_some(), "{reference}");
        }
    }
}
