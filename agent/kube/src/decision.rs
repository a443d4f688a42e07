//! Decides how to update an API object from its current state. No I/O, so every case has a test.

use regent_core::Epoch;

/// What this member wants the object to say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The epoch that it is primary of.
    pub epoch: Epoch,
    /// Its pod's name.
    pub holder: String,
}

/// What the object says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Whether it carries Regent's label: nobody else's object is touched.
    pub ours: bool,
    /// The annotation `regent.dev/epoch` as it is written; `None` where there is none.
    pub epoch: Option<String>,
    /// The annotation `regent.dev/holder`.
    pub holder: String,
    /// Whether it already leads clients to this member, as this member would write it.
    pub leads_here: bool,
}

/// What to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Write, if the object is still the one that was read.
    Write,
    /// Nothing: it says what it should.
    Settled,
    /// Give up: there is a newer primary, or another one of this epoch.
    Superseded {
        /// Its epoch.
        epoch: Epoch,
        /// Its pod.
        holder: String,
    },
    /// Give up: the object cannot be used; what, and the remedy.
    Unusable(String),
}

/// Decides. The epoch only grows, and within an epoch the holder stays: the API server enforces the same rule.
#[must_use]
pub fn decide(seen: &Seen, claim: &Claim) -> Decision {
    if !seen.ours {
        let remedy =
            "it is not labelled app.kubernetes.io/managed-by=regent: delete or rename it, and the controller creates its own";
        return Decision::Unusable(remedy.to_owned());
    }
    let epoch = match seen.epoch.as_deref() {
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
    let same_holder = seen.holder == claim.holder;
    if epoch > claim.epoch || (epoch == claim.epoch && !same_holder) {
        return Decision::Superseded { epoch, holder: seen.holder.clone() };
    }
    if epoch == claim.epoch && seen.leads_here { Decision::Settled } else { Decision::Write }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim() -> Claim {
        Claim { epoch: Epoch(9), holder: "db-1".to_owned() }
    }

    fn seen(epoch: &str, holder: &str, leads_here: bool) -> Seen {
        Seen { ours: true, epoch: Some(epoch.to_owned()), holder: holder.to_owned(), leads_here }
    }

    #[test]
    fn an_older_epoch_is_overwritten() {
        assert_eq!(decide(&seen("8", "db-0", false), &claim()), Decision::Write);
    }

    #[test]
    fn an_older_epoch_of_our_own_is_overwritten_even_if_it_leads_here() {
        assert_eq!(decide(&seen("8", "db-1", true), &claim()), Decision::Write);
    }

    #[test]
    fn an_object_as_the_controller_makes_it_is_written() {
        assert_eq!(decide(&seen("0", "", false), &claim()), Decision::Write);
        assert_eq!(decide(&Seen { epoch: None, ..seen("", "", false) }, &claim()), Decision::Write);
    }

    #[test]
    fn epochs_are_compared_as_numbers() {
        let ten = Claim { epoch: Epoch(10), ..claim() };
        assert_eq!(decide(&seen("9", "db-0", false), &ten), Decision::Write);
        let superseded = Decision::Superseded { epoch: Epoch(10), holder: "db-0".to_owned() };
        assert_eq!(decide(&seen("10", "db-0", false), &claim()), superseded);
    }

    #[test]
    fn a_newer_epoch_is_never_overwritten() {
        let superseded = Decision::Superseded { epoch: Epoch(10), holder: "db-1".to_owned() };
        assert_eq!(decide(&seen("10", "db-1", true), &claim()), superseded);
    }

    #[test]
    fn within_an_epoch_the_holder_stays() {
        let superseded = Decision::Superseded { epoch: Epoch(9), holder: "db-0".to_owned() };
        assert_eq!(decide(&seen("9", "db-0", false), &claim()), superseded);
    }

    #[test]
    fn what_is_written_already_is_not_written_again() {
        assert_eq!(decide(&seen("9", "db-1", true), &claim()), Decision::Settled);
    }

    #[test]
    fn an_endpoint_that_was_emptied_in_our_epoch_is_written_again() {
        assert_eq!(decide(&seen("9", "db-1", false), &claim()), Decision::Write);
    }

    #[test]
    fn a_foreign_object_is_left_alone() {
        let foreign = Seen { ours: false, ..seen("0", "", false) };
        assert!(matches!(decide(&foreign, &claim()), Decision::Unusable(why) if why.contains("managed-by=regent")));
    }

    #[test]
    fn an_epoch_that_is_no_number_is_left_alone() {
        for damaged in ["x", "-1", "9.0", " 9", "99999999999999999999"] {
            let decision = decide(&seen(damaged, "db-1", false), &claim());
            assert!(matches!(&decision, Decision::Unusable(why) if why.contains(damaged)), "{damaged}: {decision:?}");
        }
    }
}
