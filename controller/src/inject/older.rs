//! Copies the binaries of an older PostgreSQL image into the pod. They run the data until it is upgraded.
//!
//! ```text
//!   regent-install ─► regent-older (the older image) ─ programs ─► volume ─► database, regent-archive
//! ```

use std::collections::BTreeMap;

use regent_core::EngineKind;
use serde_json::{Value, json};

use super::agent;
use super::facts::Facts;
use super::images::Reference;
use super::refusal::Refusal;

/// Annotation: the image that the data were served by.
pub(crate) const IMAGE: &str = "regent.dev/older-image";
/// The container that brings its programs, and the volume that has them.
pub(crate) const NAME: &str = "regent-older";
/// Where they are, in all containers.
const FOLDER: &str = "/regent-older";

/// What the annotation says.
pub(crate) fn read(all: &BTreeMap<String, String>) -> Result<Option<String>, Refusal> {
    let Some(image) = all.get(IMAGE) else { return Ok(None) };
    let fits = !image.is_empty() && !image.contains(|c: char| c.is_whitespace() || c.is_control());
    if fits {
        Ok(Some(image.clone()))
    } else {
        Err(bad(image, "give the image that the pods had before, for example postgres:17"))
    }
}

/// The others' servers take older data as they are. So do PostgreSQL's of the same major version: with such an image beside `own`, the
/// database's, an update of that one would change nothing.
pub(crate) fn check(image: Option<&String>, engine: EngineKind, own: &str) -> Result<(), Refusal> {
    match image {
        Some(image) if engine != EngineKind::Postgres => {
            Err(bad(image, "only PostgreSQL needs the binaries of an older version: remove the annotation"))
        }
        Some(image) if major(image).is_some_and(|version| Some(version) == major(own)) => {
            Err(bad(image, "the database image has the same major version and can run on this data: remove the annotation"))
        }
        _ => Ok(()),
    }
}

/// By the tag, with the last part of the image's name: `17.6-bookworm`, `0.8.0-pg17`. Tags of other images may count something else.
fn major(image: &str) -> Option<(&str, u32)> {
    let Reference { repository, tag } = Reference::parse(image);
    let number = tag.rsplit_once("pg").map_or(tag, |(_, number)| number);
    let end = number.find(|c: char| !c.is_ascii_digit()).unwrap_or(number.len());
    Some((repository.rsplit('/').next()?, number[..end].parse().ok()?))
}

fn bad(value: &str, wanted: &str) -> Refusal {
    Refusal::BadAnnotation { name: IMAGE, value: value.to_owned(), wanted: wanted.to_owned() }
}

/// Volumes that may be lost with a node, with this one.
pub(crate) fn losable(others: String, facts: &Facts) -> String {
    if facts.older.is_some() { format!("{others},{NAME}") } else { others }
}

/// Shows them to the database's container, and so to those that are made like it.
pub(crate) fn show(spec: &mut Value, facts: &Facts) {
    if let Some(mounts) = spec["containers"][facts.container]["volumeMounts"].as_array_mut().filter(|_| facts.older.is_some()) {
        mounts.push(json!({ "name": NAME, "mountPath": FOLDER, "readOnly": true }));
    }
}

/// Brings them, before anything else runs servers.
pub(crate) fn add(spec: &mut Value, facts: &Facts) {
    let Some(image) = &facts.older else { return };
    let database = &spec["containers"][facts.container];
    let program = facts.program.first().map_or("postgres", String::as_str);
    let mut made = json!({
        "name": NAME,
        "image": image,
        "command": ["/regent-bin/regent", "carry", "--program", program, FOLDER],
        "volumeMounts": [
            { "name": agent::BIN, "mountPath": "/regent-bin", "readOnly": true },
            { "name": NAME, "mountPath": FOLDER },
        ],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    // As the same user, and with no more than the server may take anyway.
    for field in ["imagePullPolicy", "securityContext", "resources"] {
        if !database[field].is_null() {
            made[field] = database[field].clone();
        }
    }
    if let Some(first) = spec["initContainers"].as_array_mut() {
        let after = first.iter().position(|container| container["name"] == agent::INSTALL).map_or(first.len(), |place| place + 1);
        first.insert(after, made);
    }
    if let Some(volumes) = spec["volumes"].as_array_mut() {
        volumes.push(json!({ "name": NAME, "emptyDir": {} }));
    }
}
