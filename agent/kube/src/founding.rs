//! Selects the bootstrap member: the first to claim the record, once per cluster, even if volumes are lost.

use std::time::Duration;

use serde_json::{Value, json};

use crate::access::{Access, ApiError};
use crate::target::EPOCH;

/// The record's key in the ConfigMap.
const KEY: &str = "founded";
/// Writes of others between our read and our write: the controller's, at the start.
const CONFLICTS: u32 = 10;

/// What an adopted server has left for all members that come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Legacy {
    /// Settings of the database's servers, as a file.
    pub settings: String,
    /// How much it held, for its old replicas.
    pub held: String,
    /// Lines of `pg_hba.conf`; empty: there are none of people's.
    pub rules: String,
    /// Lines of `pg_ident.conf`.
    pub maps: String,
}

/// What the record says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Founding {
    /// This member founds, or has founded: the nonce is its own.
    Ours,
    /// Somebody else founds or has founded: join.
    Taken,
}

/// What is to be done about the record, given what it says.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Claim,
    Done(Founding),
}

/// Claims the record of `cluster` for `nonce`, which the caller has made durable: after a crash it asks again with the same.
///
/// A record may be lost, together with the volume of whoever asks. So the objects that name primaries (`leading`, their paths) are asked
/// as well: where one has been named, the cluster exists, and the record says so again.
///
/// # Errors
/// When the API server cannot be reached or refuses; nothing is known then, and the caller asks again.
pub async fn claim(
    access: &Access,
    (namespace, cluster): (&str, &str),
    nonce: &str,
    leading: &[String],
    time: Duration,
) -> Result<Founding, ApiError> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent");
    for _ in 0..CONFLICTS {
        let mut record = access.get(&path).await?;
        if let Step::Done(founding) = step(&record, nonce) {
            return Ok(founding);
        }
        let exists = has_served(access, leading).await?;
        record["data"][KEY] = if exists { json!(format!("before {nonce}")) } else { json!(nonce) };
        match access.put(&path, &record, time).await {
            Ok(_) if exists => return Ok(Founding::Taken),
            Ok(_) => return Ok(Founding::Ours),
            Err(ApiError::Conflict) => {}
            Err(error) => return Err(error),
        }
    }
    Err(ApiError::Conflict)
}

/// Whether any of these objects has named a primary.
async fn has_served(access: &Access, leading: &[String]) -> Result<bool, ApiError> {
    for path in leading {
        match access.get(path).await {
            Ok(object) if names_epoch(&object) => return Ok(true),
            Ok(_) | Err(ApiError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// The controller makes them with epoch 0.
fn names_epoch(object: &Value) -> bool {
    object["metadata"]["annotations"][EPOCH].as_str().is_some_and(|epoch| !matches!(epoch, "" | "0"))
}

/// Reads the record and changes nothing.
///
/// # Errors
/// When the API server cannot be reached or refuses.
pub async fn is_founded(access: &Access, namespace: &str, cluster: &str) -> Result<bool, ApiError> {
    let record = access.get(&format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent")).await?;
    Ok(step(&record, "") != Step::Claim)
}

/// What [`leave`] has written; `None`: nothing yet.
///
/// # Errors
/// When the API server cannot be reached or refuses.
pub async fn legacy(access: &Access, namespace: &str, cluster: &str) -> Result<Option<Legacy>, ApiError> {
    let record = access.get(&format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent")).await?;
    Ok(Legacy::of(&record))
}

/// Writes it down for all that come later.
///
/// # Errors
/// When the API server cannot be reached or refuses; the caller asks again.
pub async fn leave(access: &Access, (namespace, cluster): (&str, &str), legacy: &Legacy, time: Duration) -> Result<(), ApiError> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/{cluster}-regent");
    let mut record = access.get(&path).await?;
    if Legacy::of(&record).as_ref() == Some(legacy) {
        return Ok(());
    }
    for (key, text) in legacy.parts() {
        record["data"][key] = json!(text);
    }
    access.put(&path, &record, time).await.map(drop)
}

// === impl Legacy ===

impl Legacy {
    fn parts(&self) -> [(&'static str, &String); 4] {
        let Self { settings, held, rules, maps } = self;
        [("server-settings", settings), ("adopted", held), ("client-rules", rules), ("client-maps", maps)]
    }

    /// Older agents left settings alone.
    fn of(record: &Value) -> Option<Self> {
        let text = |key: &str| record["data"][key].as_str().map(str::to_owned);
        let rest = |key| text(key).unwrap_or_default();
        Some(Self {
            settings: text("server-settings")?,
            held: rest("adopted"),
            rules: rest("client-rules"),
            maps: rest("client-maps"),
        })
    }
}

fn step(record: &Value, nonce: &str) -> Step {
    match record["data"][KEY].as_str() {
        None | Some("") => Step::Claim,
        Some(founder) if founder == nonce => Step::Done(Founding::Ours),
        Some(_) => Step::Done(Founding::Taken),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_without_a_founder_is_claimed() {
        for record in [json!({}), json!({ "data": null }), json!({ "data": { "founded": "" } })] {
            assert_eq!(step(&record, "n-1"), Step::Claim, "{record}");
        }
    }

    #[test]
    fn the_founder_recognises_its_own_claim_after_a_crash() {
        assert_eq!(step(&json!({ "data": { "founded": "n-1" } }), "n-1"), Step::Done(Founding::Ours));
    }

    #[test]
    fn what_an_adopted_server_left_is_read_as_it_was_written() {
        let legacy = Legacy { settings: "a: \"1\"\n".to_owned(), held: "{}".to_owned(), ..Legacy::default() };
        let mut record = json!({ "data": { "founded": "n-1" } });
        assert_eq!(Legacy::of(&record), None);
        for (key, text) in legacy.parts() {
            record["data"][key] = json!(text);
        }
        assert_eq!(Legacy::of(&record), Some(legacy));
        assert_eq!(Legacy::of(&json!({ "data": { "server-settings": "" } })), Some(Legacy::default()), "an older agent's");
    }

    #[test]
    fn everybody_else_joins() {
        assert_eq!(step(&json!({ "data": { "founded": "n-1" } }), "n-2"), Step::Done(Founding::Taken));
    }
}
