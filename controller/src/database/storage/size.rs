//! The desired volume size: as specified, or larger through automatic expansion.

use regent_core::view::VolumeView;

use crate::database::kind::Database;
use crate::database::observed::{Claim, ObservedState};
use crate::database::restore::origin::ResolvedOrigin;
use crate::inject::parse_bytes;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// A volume counts as full when less than 1/5 is free.
const FREE_DIVISOR: u64 = 5;
/// A volume grows by 1/4 of its size.
const GROWTH_DIVISOR: u64 = 4;

/// The desired size of each member's volume, in bytes.
pub(crate) fn desired_bytes(database: &Database, observed: &ObservedState) -> u64 {
    let spec = &database.spec;
    let specified = parse_bytes(&spec.storage).unwrap_or(0);
    let Some(limit) = spec.storage_limit.as_deref().and_then(parse_bytes) else { return specified };
    let claims = || observed.claims.iter().filter(|claim| claim.number < spec.members);
    // Earlier growth is kept, and all members get the same size.
    let current = claims().map(expanded_size).max().unwrap_or(0).min(limit).max(specified);
    let is_growing = claims().any(|claim| claim.has > 0 && claim.has < claim.wanted.min(current));
    if full_volumes(observed).all(|(member, volume)| is_report_stale(observed, member, volume)) || is_growing || current >= limit
    {
        return current;
    }
    next_size(current).min(limit)
}

/// The size that a volume has, or is reaching by automatic expansion. A pending request for more than one expansion step is
/// ignored, because a user made it and may still revert it.
fn expanded_size(claim: &Claim) -> u64 {
    if claim.has > 0 && claim.wanted > next_size(claim.has) { claim.has } else { claim.wanted }
}

fn next_size(size: u64) -> u64 {
    (size + (size / GROWTH_DIVISOR).max(GIB)).next_multiple_of(GIB)
}

/// The initial volume size. A source database's volumes may have grown beyond `spec.storage`.
pub(crate) fn initial_size(database: &Database, origin: Option<&ResolvedOrigin>) -> String {
    let specified = &database.spec.storage;
    let grown = origin.map(|origin| &origin.storage).filter(|grown| parse_bytes(grown) > parse_bytes(specified));
    grown.unwrap_or(specified).clone()
}

/// The size of the largest volume, capped at its request because many are provisioned larger. `None` if there is none yet.
pub(crate) fn largest_volume(observed: &ObservedState) -> Option<String> {
    let largest = observed.claims.iter().map(|claim| claim.has.min(claim.wanted) / MIB * MIB).max().filter(|size| *size > 0);
    largest.map(quantity)
}

/// Formats bytes as a Kubernetes quantity.
pub(crate) fn quantity(size: u64) -> String {
    if size.is_multiple_of(GIB) { format!("{}Gi", size / GIB) } else { format!("{}Mi", size.div_ceil(MIB)) }
}

/// Warns about a full volume that will not grow automatically.
pub(crate) fn warning(database: &Database, observed: &ObservedState) -> Option<String> {
    let percent = |volume: VolumeView| 100 - volume.free_bytes.saturating_mul(100) / volume.size_bytes;
    let (member, volume) = full_volumes(observed).max_by_key(|(_, volume)| percent(*volume))?;
    let remedy = match database.spec.storage_limit.as_deref() {
        None => "raise `storage`, or set `storageLimit` to let it grow automatically",
        Some(limit) if parse_bytes(limit).is_some_and(|limit| desired_bytes(database, observed) >= limit) => {
            "raise `storageLimit`"
        }
        Some(_) => return None,
    };
    Some(format!("the volume of {member} is {} % full: {remedy}", percent(volume)))
}

fn full_volumes(observed: &ObservedState) -> impl Iterator<Item = (&str, VolumeView)> {
    let members = observed.view.iter().flat_map(|view| &view.members);
    let volumes = members.filter_map(|member| Some((member.name.as_str(), member.volume?)));
    volumes.filter(|(_, volume)| volume.size_bytes > 0 && volume.free_bytes < volume.size_bytes / FREE_DIVISOR)
}

/// Whether a member still reports the size from before the last expansion. That must not trigger another, irreversible expansion.
fn is_report_stale(observed: &ObservedState, member: &str, volume: VolumeView) -> bool {
    let claim = observed.claims.iter().find(|claim| member.ends_with(&format!("-{}", claim.number)));
    claim.is_some_and(|claim| claim.has_lately && volume.size_bytes + volume.size_bytes / GROWTH_DIVISOR <= claim.has)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::members::{Member, View};

    /// One volume of `size` GiB.
    fn observed(size: u64, free_percent: u64) -> ObservedState {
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
        for (limit, size, free, expected, remedy) in [
            (None, 10, 10, 10, "raise `storage`"),
            (Some("100Gi"), 10, 30, 10, ""),
            (Some("100Gi"), 10, 19, 13, ""),
            (Some("100Gi"), 40, 5, 50, ""),
            (Some("44Gi"), 40, 5, 44, "raise `storageLimit`"),
            (Some("40Gi"), 40, 5, 40, "raise `storageLimit`"),
            // Earlier growth is kept, also if it was manual.
            (Some("100Gi"), 20, 90, 20, ""),
        ] {
            let (database, observed) = (database(limit), observed(size, free));
            assert_eq!(desired_bytes(&database, &observed), expected * GIB, "{limit:?} {size} {free}");
            let warning = warning(&database, &observed).unwrap_or_default();
            assert_eq!((warning.contains(remedy), warning.is_empty()), (true, remedy.is_empty()), "{warning}");
        }
        let mut growing = observed(10, 5);
        growing.claims[0].wanted = 13 * GIB;
        assert_eq!(desired_bytes(&database(Some("100Gi")), &growing), 13 * GIB, "no further growth during an expansion");
        let mut mistyped = observed(20, 90);
        mistyped.claims[0].wanted = 200 * GIB;
        assert_eq!(desired_bytes(&database(Some("500Gi")), &mistyped), 20 * GIB, "no volume has reached that size");
        assert_eq!([quantity(13 * GIB), quantity(1500 * MIB)], ["13Gi", "1500Mi"]);
    }

    #[test]
    fn expanded_volume_does_not_grow_again_on_a_stale_report() {
        let database =
            Database::new("shop", serde_json::from_value(json!({ "engine": "mysql", "storageLimit": "100Gi" })).unwrap());
        let mut observed = observed(40, 0);
        observed.claims[0] = Claim { wanted: 50 * GIB, has: 50 * GIB, ..observed.claims[0].clone() };
        assert_eq!(desired_bytes(&database, &observed), 63 * GIB, "some file systems always report less than the claim's size");
        observed.claims[0].has_lately = true;
        assert_eq!(desired_bytes(&database, &observed), 50 * GIB);
        // File system overhead makes the reported size smaller than the volume.
        observed.view.as_mut().unwrap().members[0].volume = Some(VolumeView { size_bytes: 46 * GIB, free_bytes: GIB });
        assert_eq!(desired_bytes(&database, &observed), 63 * GIB);
    }
}
