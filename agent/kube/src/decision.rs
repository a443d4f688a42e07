//! Decides whether to update the EndpointSlice or Service that routes clients to the primary. Does no I/O.

pub use crate::compat::decision::*;
use regent_core::Epoch;

/// The desired state of the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The epoch in which this member is primary.
    pub epoch: Epoch,
    /// The name of this member's pod.
    pub holder: String,
}

/// The current state of the object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectState {
    /// Whether it has Regent's `managed-by` label. Other objects are never modified.
    pub ours: bool,
    /// The raw annotation `regent.dev/epoch`, if present.
    pub epoch: Option<String>,
    /// The annotation `regent.dev/holder`.
    pub holder: String,
    /// Whether it already routes clients to this member, exactly as this member would write it.
    pub leads_here: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Update the object, unless it has changed since it was read.
    Write,
    /// The object is up to date.
    Settled,
    /// Do not write: the object names a newer epoch, or another primary of this epoch.
    Superseded {
        epoch: Epoch,
        /// That primary's pod.
        holder: String,
    },
    /// Do not write: the object cannot be used. The text gives the problem and the remedy.
    Unusable(String),
}

/// Decides whether this member may overwrite the object with `claim`. The object's epoch may only increase, and the pod that it
/// names (the holder) never changes within an epoch. An admission policy enforces the same rule in the API server.
#[must_use]
pub fn decide(current: &ObjectState, claim: &Claim) -> Decision {
    if !current.ours {
        let remedy =
            "it is not labelled app.kubernetes.io/managed-by=regent: delete or rename it, and the controller creates its own";
        return Decision::Unusable(remedy.to_owned());
    }
    let epoch = match current.epoch.as_deref() {
        None | Some("") => Epoch(0),
        Some(text) => match text.parse() {
            Ok(number) => Epoch(number),
            Err(_) => {
                let problem = format!(
                    "its annotation regent.dev/epoch is '{text}', which is not a number: delete the object, and the controller \
                     recreates it"
                );
                return Decision::Unusable(problem);
            }
        },
    };
    let same_holder = current.holder == claim.holder;
    if epoch > claim.epoch || (epoch == claim.epoch && !same_holder) {
        return Decision::Superseded { epoch, holder: current.holder.clone() };
    }
    if epoch == claim.epoch && current.leads_here { Decision::Settled } else { Decision::Write }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim() -> Claim {
        Claim { epoch: Epoch(9), holder: "db-1".to_owned() }
    }

    fn state(epoch: &str, holder: &str, leads_here: bool) -> ObjectState {
        ObjectState { ours: true, epoch: Some(epoch.to_owned()), holder: holder.to_owned(), leads_here }
    }

    #[test]
    fn object_with_an_older_epoch_is_overwritten() {
        assert_eq!(decide(&state("8", "db-0", false), &claim()), Decision::Write);
    }

    #[test]
    fn object_with_an_older_epoch_is_overwritten_even_if_it_already_routes_to_this_pod() {
        assert_eq!(decide(&state("8", "db-1", true), &claim()), Decision::Write);
    }

    #[test]
    fn object_newly_created_by_the_controller_is_written() {
        assert_eq!(decide(&state("0", "", false), &claim()), Decision::Write);
        assert_eq!(decide(&ObjectState { epoch: None, ..state("", "", false) }, &claim()), Decision::Write);
    }

    #[test]
    fn epochs_are_compared_as_numbers() {
        let ten = Claim { epoch: Epoch(10), ..claim() };
        assert_eq!(decide(&state("9", "db-0", false), &ten), Decision::Write);
        let superseded = Decision::Superseded { epoch: Epoch(10), holder: "db-0".to_owned() };
        assert_eq!(decide(&state("10", "db-0", false), &claim()), superseded);
    }

    #[test]
    fn a_newer_epoch_is_never_overwritten() {
        let superseded = Decision::Superseded { epoch: Epoch(10), holder: "db-1".to_owned() };
        assert_eq!(decide(&state("10", "db-1", true), &claim()), superseded);
    }

    #[test]
    fn object_published_by_another_pod_in_the_same_epoch_is_not_overwritten() {
        let superseded = Decision::Superseded { epoch: Epoch(9), holder: "db-0".to_owned() };
        assert_eq!(decide(&state("9", "db-0", false), &claim()), superseded);
    }

    #[test]
    fn up_to_date_object_is_not_rewritten() {
        assert_eq!(decide(&state("9", "db-1", true), &claim()), Decision::Settled);
    }

    #[test]
    fn endpoint_emptied_in_the_current_epoch_is_written_again() {
        assert_eq!(decide(&state("9", "db-1", false), &claim()), Decision::Write);
    }

    #[test]
    fn object_not_managed_by_regent_is_not_modified() {
        let foreign = ObjectState { ours: false, ..state("0", "", false) };
        assert!(matches!(decide(&foreign, &claim()), Decision::Unusable(reason) if reason.contains("managed-by=regent")));
    }

    #[test]
    fn object_with_non_numeric_epoch_is_not_modified() {
        for damaged in ["x", "-1", "9.0", " 9", "99999999999999999999"] {
            let decision = decide(&state(damaged, "db-1", false), &claim());
            assert!(matches!(&decision, Decision::Unusable(reason) if reason.contains(damaged)), "{damaged}: {decision:?}");
        }
    }
}
