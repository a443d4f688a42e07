//! The storage encoding: JSON in a versioned envelope.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u32 = 1;

#[derive(Serialize)]
struct Envelope<'a, T> {
    v: u32,
    data: &'a T,
}

#[derive(Deserialize)]
struct Version {
    v: u32,
}

#[derive(Deserialize)]
struct Payload<T> {
    data: T,
}

pub(super) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    serde_json::to_vec(&Envelope { v: VERSION, data: value }).map_err(io::Error::other)
}

/// Fails if the bytes are damaged, or were written by a newer version.
pub(super) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> io::Result<T> {
    let damaged = |error: serde_json::Error| io::Error::new(io::ErrorKind::InvalidData, format!("decode {what}: {error}"));
    let version: Version = serde_json::from_slice(bytes).map_err(damaged)?;
    if version.v != VERSION {
        let reason = format!("decode {what}: written in format {}, this agent knows {VERSION}: run the newer agent", version.v);
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    let payload: Payload<T> = serde_json::from_slice(bytes).map_err(damaged)?;
    Ok(payload.data)
}
