//! Copies the binaries of an older PostgreSQL image into the pod. They serve the data until it is upgraded.
//!
//! ```text
//!   regent-install ─► regent-older (the older image) ─ binaries ─► volume ─► database, regent-archive
//! ```

use std::collections::BTreeMap;

use regent_core::EngineKind;
use serde_json::{Value, json};

use super::agent;
use super::facts::Facts;
use super::images::Reference;
use super::refusal::Refusal;

/// Annotation: the image that served the data before the major upgrade.
pub(crate) const IMAGE: &str = "regent.dev/older-image";
/// The name of both the container that copies the binaries and their volume.
pub(crate) const NAME: &str = "regent-older";
const MOUNT_PATH: &str = "/regent-older";

pub(crate) fn parse(all: &BTreeMap<String, String>) -> Result<Option<String>, Refusal> {
    let Some(image) = all.get(IMAGE) else { return Ok(None) };
    let valid = !image.is_empty() && !image.contains(|c: char| c.is_whitespace() || c.is_control());
    if valid {
        Ok(Some(image.clone()))
    } else {
        Err(invalid_annotation(image, "give the image that the pods had before, for example postgres:17"))
    }
}

/// Refuses an older image that is not needed. MySQL and MariaDB read older data directly. So does PostgreSQL within one major
/// version: there the older binaries would keep serving the data, and an update of the database image (`current`) would have no
/// effect.
pub(crate) fn check(image: Option<&String>, engine: EngineKind, current: &str) -> Result<(), Refusal> {
    match image {
        Some(image) if engine != EngineKind::Postgres => {
            Err(invalid_annotation(image, "only PostgreSQL needs the binaries of an older version: remove the annotation"))
        }
        Some(image) if major_version(image).is_some_and(|version| Some(version) == major_version(current)) => {
            Err(invalid_annotation(
                image,
                "the database image has the same major version and can run on this data: remove the annotation",
            ))
        }
        _ => Ok(()),
    }
}

/// Returns the image's base name and the major version in its tag (`17.6-bookworm`, `0.8.0-pg17`). The name is included because
/// the tags of differently named images cannot be compared.
fn major_version(image: &str) -> Option<(&str, u32)> {
    let Reference { repository, tag } = Reference::parse(image);
    let number = tag.rsplit_once("pg").map_or(tag, |(_, number)| number);
    let end = number.find(|c: char| !c.is_ascii_digit()).unwrap_or(number.len());
    Some((repository.rsplit('/').next()?, number[..end].parse().ok()?))
}

fn invalid_annotation(value: &str, hint: &str) -> Refusal {
    Refusal::BadAnnotation { name: IMAGE, value: value.to_owned(), wanted: hint.to_owned() }
}

/// Appends the binaries' volume to the autoscaler's list of safe-to-evict volumes.
pub(crate) fn add_evictable_volume(others: String, facts: &Facts) -> String {
    if facts.older_image.is_some() { format!("{others},{NAME}") } else { others }
}

/// Mounts the binaries in the database container, and thus in the helper containers that are derived from it.
pub(crate) fn mount_binaries(spec: &mut Value, facts: &Facts) {
    if let Some(mounts) =
        spec["containers"][facts.container]["volumeMounts"].as_array_mut().filter(|_| facts.older_image.is_some())
    {
        mounts.push(json!({ "name": NAME, "mountPath": MOUNT_PATH, "readOnly": true }));
    }
}

/// Adds the init container that copies the binaries, before any container that starts a server.
pub(crate) fn add_init_container(spec: &mut Value, facts: &Facts) {
    let Some(image) = &facts.older_image else { return };
    let database = &spec["containers"][facts.container];
    let program = facts.program.first().map_or("postgres", String::as_str);
    let mut copier = json!({
        "name": NAME,
        "image": image,
        "command": ["/regent-bin/regent", "carry", "--program", program, MOUNT_PATH],
        "volumeMounts": [
            { "name": agent::BIN_VOLUME, "mountPath": "/regent-bin", "readOnly": true },
            { "name": NAME, "mountPath": MOUNT_PATH },
        ],
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    // The copier runs as the database's user and within the database's resources.
    for field in ["imagePullPolicy", "securityContext", "resources"] {
        if !database[field].is_null() {
            copier[field] = database[field].clone();
        }
    }
    if let Some(inits) = spec["initContainers"].as_array_mut() {
        let after = inits.iter().position(|container| container["name"] == agent::INSTALL).map_or(inits.len(), |index| index + 1);
        inits.insert(after, copier);
    }
    if let Some(volumes) = spec["volumes"].as_array_mut() {
        volumes.push(json!({ "name": NAME, "emptyDir": {} }));
    }
}
