//! The desired volume size: as specified, or larger through automatic expansion.

use regent_core::view::VolumeView;

use crate::database::kind::Database;
use crate::database::observed::{Claim, ObservedState};
use crate::database::restore::origin::Found;
use crate::inject::bytes;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// A volume is full when less than this part is free.
const LEAST_FREE: u64 = 5;
/// It grows by this part of itself.
const GROWTH: u64 = 4;

/// The size that each member's volume shall have, bytes.
pub(crate) fn wanted(database: &Database, seen: &ObservedState) -> u64 {
    let spec = &database.spec;
    let said = bytes(&spec.storage).unwrap_or(0);
    let Some(limit) = spec.storage_limit.as_deref().and_then(bytes) else { return said };
    let own = || seen.claims.iter().filter(|claim| claim.number < spec.members);
    // What has grown stays: members are as large as one another.
    let now = own().map(grown).max().unwrap_or(0).min(limit).max(said);
    let grows = own().any(|claim| claim.has > 0 && claim.has < claim.wanted.min(now));
    if full(seen).all(|(member, volume)| lags(seen, member, volume)) || grows || now >= limit {
        return now;
    }
    next(now).min(limit)
}

/// What a volume has, or gets by itself. More than the next step was a person's wish, and may be taken back.
fn grown(claim: &Claim) -> u64 {
    if claim.has > 0 && claim.wanted > next(claim.has) { claim.has } else { claim.wanted }
}

fn next(size: u64) -> u64 {
    (size + (size / GROWTH).max(GIB)).next_multiple_of(GIB)
}

/// The size of the first volumes: those of another database may have grown beyond what was asked for.
pub(crate) fn first(database: &Database, origin: Option<&Found>) -> String {
    let said = &database.spec.storage;
    let grown = origin.map(|origin| &origin.storage).filter(|grown| bytes(grown) > bytes(said));
    grown.unwrap_or(said).clone()
}

/// What the largest of them has of what was asked for, for many have more; `None` where there is none yet.
pub(crate) fn largest(seen: &ObservedState) -> Option<String> {
    let largest = seen.claims.iter().map(|claim| claim.has.min(claim.wanted) / MIB * MIB).max().filter(|size| *size > 0);
    largest.map(written)
}

/// As Kubernetes reads it.
pub(crate) fn written(size: u64) -> String {
    if size.is_multiple_of(GIB) { format!("{}Gi", size / GIB) } else { format!("{}Mi", size.div_ceil(MIB)) }
}

/// What people must do where nothing grows by itself any more.
pub(crate) fn warning(database: &Database, seen: &ObservedState) -> Option<String> {
    let percent = |volume: VolumeView| 100 - volume.free_bytes.saturating_mul(100) / volume.size_bytes;
    let (member, volume) = full(seen).max_by_key(|(_, volume)| percent(*volume))?;
    let remedy = match database.spec.storage_limit.as_deref() {
        None => "raise `storage`, or set `storageLimit` to let it grow automatically",
        Some(limit) if bytes(limit).is_some_and(|limit| wanted(database, seen) >= limit) => "raise `storageLimit`",
        Some(_) => return None,
    };
    Some(format!("the volume of {member} is {} % full: {remedy}", percent(volume)))
}

/// The members whose volumes are too full.
fn full(seen: &ObservedState) -> impl Iterator<Item = (&str, VolumeView)> {
    let members = seen.view.iter().flat_map(|view| &view.members);
    let volumes = members.filter_map(|member| Some((member.name.as_str(), member.volume?)));
    volumes.filter(|(_, volume)| volume.size_bytes > 0 && volume.free_bytes < volume.size_bytes / LEAST_FREE)
}

/// Whether a member tells of its volume as it was a step ago. To grow by that once more would be for good: no volume shrinks.
fn lags(seen: &ObservedState, member: &str, volume: VolumeView) -> bool {
    let claim = seen.claims.iter().find(|claim| member.ends_with(&format!("-{}", claim.number)));
    claim.is_some_and(|claim| claim.has_lately && volume.size_bytes + volume.size_bytes / GROWTH <= claim.has)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::members::{Member, View};

    /// A volume of `size` GiB of which so many percent are free.
    fn seen(size: u64, free_percent: u64) -> ObservedState {
        let volume = VolumeView { size_bytes: size * GIB, free_bytes: size * GIB * free_percent / 100 };
        let member = Member { name: "shop-0".to_owned(), volume: Some(volume), ..Member::default() };
        let claim = Claim { name: "data-shop-0".to_owned(), number: 0, wanted: size * GIB, has: size * GIB, ..Claim::default() };
        ObservedState {
            view: Some(View { members: vec![member], ..View::default() }),
            claims: vec![claim],
            ..ObservedState::default()
        }
    }

    #[test]
    fn a_volume_that_fills_up_grows_by_a_quarter_until_its_limit() {
        let database = |limit: Option<&str>| {
            Database::new("shop", serde_json::from_value(json!({ "engine": "mysql", "storageLimit": limit })).unwrap())
        };
        for (limit, size, free, expected, says) in [
            (None, 10, 10, 10, "raise `storage`"),
            (Some("100Gi"), 10, 30, 10, ""),
            (Some("100Gi"), 10, 19, 13, ""),
            (Some("100Gi"), 40, 5, 50, ""),
            (Some("44Gi"), 40, 5, 44, "raise `storageLimit`"),
            (Some("40Gi"), 40, 5, 40, "raise `storageLimit`"),
            // What has grown stays, and a size that people raised counts.
            (Some("100Gi"), 20, 90, 20, ""),
        ] {
            let (database, seen) = (database(limit), seen(size, free));
            assert_eq!(wanted(&database, &seen), expected * GIB, "{limit:?} {size} {free}");
            let warning = warning(&database, &seen).unwrap_or_default();
            assert_eq!((warning.contains(says), warning.is_empty()), (true, says.is_empty()), "{warning}");
        }
        let mut grows = seen(10, 5);
        grows.claims[0].wanted = 13 * GIB;
        assert_eq!(wanted(&database(Some("100Gi")), &grows), 13 * GIB, "one step at a time");
        let mut mistyped = seen(20, 90);
        mistyped.claims[0].wanted = 200 * GIB;
        assert_eq!(wanted(&database(Some("500Gi")), &mistyped), 20 * GIB, "nobody has grown to that");
        assert_eq!([written(13 * GIB), written(1500 * MIB)], ["13Gi", "1500Mi"]);
    }

    #[test]
    fn a_volume_that_has_grown_does_not_grow_again_for_what_was_told_of_it_before() {
        let database =
            Database::new("shop", serde_json::from_value(json!({ "engine": "mysql", "storageLimit": "100Gi" })).unwrap());
        let mut seen = seen(40, 0);
        seen.claims[0] = Claim { wanted: 50 * GIB, has: 50 * GIB, ..seen.claims[0].clone() };
        assert_eq!(wanted(&database, &seen), 63 * GIB, "some file systems always tell less than their claim has");
        seen.claims[0].has_lately = true;
        assert_eq!(wanted(&database, &seen), 50 * GIB);
        // A file system keeps some of its volume for itself.
        seen.view.as_mut().unwrap().members[0].volume = Some(VolumeView { size_bytes: 46 * GIB, free_bytes: GIB });
        assert_eq!(wanted(&database, &seen), 63 * GIB);
    }
}
