//! The one syntax for durations in flags, annotations and Kubernetes objects.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo};

/// Parses `500ms`, `1.5s`, `2min`, `1h30m`, `7d` or `2w`. A day has 24 hours. Months, years and negative values give `None`.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    let with_days = || text.parse::<Span>()?.to_duration(SpanRelativeTo::days_are_24_hours());
    text.parse::<SignedDuration>().or_else(|_| with_days()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unit_with_a_fixed_length_is_accepted() {
        let millis = ["500ms", "1.5s", "2min", "1h30m", "7d"].map(|text| parse(text).unwrap().as_millis());
        assert_eq!(millis, [500, 1500, 120_000, 5_400_000, 604_800_000]);
        assert_eq!(["", "5", "-1s", "1mo", "soon"].map(parse), [None; 5]);
    }
}
