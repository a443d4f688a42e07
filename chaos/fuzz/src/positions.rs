//! Fuzz target for GTID sets and LSNs as servers print them. An input has two lines, each with one position.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use regent_core::Position;
use regent_core::position::{GtidSet, Lsn, MariadbGtids};

/// Checks that parsing, formatting and comparison are consistent.
pub(crate) fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (one, other) = text.split_once('\n').unwrap_or((&text, ""));
    check_pair(one, other, Position::Mysql, |set: &GtidSet| set.clone());
    check_pair(one, other, Position::Mariadb, |gtids: &MariadbGtids| gtids.clone());
    if let Ok(lsn) = one.parse::<Lsn>() {
        assert_eq!(lsn.to_string().parse::<Lsn>().ok(), Some(lsn));
    }
}

fn check_pair<T: FromStr + Display + PartialEq + Debug>(one: &str, other: &str, wrap: fn(T) -> Position, copy: fn(&T) -> T) {
    let Ok(one) = one.parse::<T>() else { return };
    assert_eq!(one.to_string().parse::<T>().ok().as_ref(), Some(&one), "the round trip changed the position");
    let one_position = wrap(copy(&one));
    assert!(one_position.contains(&one_position), "{one} must contain itself");
    let Ok(other) = other.parse::<T>() else { return };
    let other = wrap(other);
    let (is_superset, is_subset) = (one_position.contains(&other), other.contains(&one_position));
    if is_superset && is_subset {
        assert_eq!(one_position, other, "positions that contain each other must be equal");
    }
    assert_eq!(
        one_position.missing_from(&other) == Some(0),
        is_superset,
        "`missing_from` and `contains` disagree on {one_position} and {other}"
    );
    let _ = (one_position.amount(), one_position.without_errant(&other, &["1".to_owned()]));
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-10:12\n3e11fa47-71ca-11e1-9e33-c80aa9429562:3-4",
        "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-3:backup:1-2,4f22fa47-71ca-11e1-9e33-c80aa9429562:1-9\n3e11fa47-71ca-11e1-9e33-c80aa9429562:1",
        "0-1-7,0-2-9,1-1-4\n0-1-8",
        "16/B374D848\n0/3000060",
    ])
}
