//! Reads a recovery target time as logs and tools print it.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// Formats, minus the time zone, of server logs, `mysqlbinlog`, `date`, DateStyle Postgres, web servers and systemd.
const FORMATS: [&str; 8] = [
    "%Y-%m-%d %H:%M:%S%.f",
    "%y%m%d %H:%M:%S%.f",
    "%Y/%m/%d %H:%M:%S%.f",
    "%a %b %d %H:%M:%S%.f %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%d/%b/%Y:%H:%M:%S",
    "%a %Y-%m-%d %H:%M:%S%.f",
    "%a, %d %b %Y %H:%M:%S",
];

/// # Errors
/// The time is invalid or ambiguous.
pub(crate) fn parse(text: &str) -> anyhow::Result<Timestamp> {
    let text = text.trim();
    let unix = |seconds: &str| Timestamp::from_duration(format!("PT{seconds}S").parse().ok()?).ok();
    if let Some(time) = text.parse().ok().or_else(|| text.strip_prefix('@').and_then(unix)) {
        return Ok(time);
    }
    let mut words: Vec<&str> = text.split_whitespace().collect();
    // Go prints the zone name after the offset, so drop the name.
    if matches!(words[..], [.., offset, name] if offset.starts_with(['+', '-']) && name.starts_with(char::is_alphabetic)) {
        words.pop();
    }
    // `date` prints the year after the zone, so try each of the last two words as the zone.
    for zone in (1..words.len()).rev().take(2).filter(|at| !words[*at].starts_with(|c: char| c.is_ascii_digit())) {
        if let Some(civil) = parse_local_time(&[&words[..zone], &words[zone + 1..]].concat().join(" ")) {
            return in_zone(civil, words[zone]).with_context(|| format!("'{text}'"));
        }
    }
    bail!(
        "'{text}' is not a valid time: write, for example, 2026-11-21T10:00:00Z or \"2026-11-21 11:00:00 Europe/Berlin\", always with the time zone"
    )
}

fn parse_local_time(text: &str) -> Option<DateTime> {
    let iso = || text.parse::<DateTime>().ok().filter(|_| text.contains(':') && text.parse::<Timestamp>().is_err());
    // Reject years before 1970, because a two-digit "year" could really be a day.
    FORMATS.iter().find_map(|format| DateTime::strptime(format, text).ok()).or_else(iso).filter(|time| time.year() >= 1970)
}

fn in_zone(time: DateTime, zone: &str) -> anyhow::Result<Timestamp> {
    let zone = if ["UTC", "GMT"].contains(&zone.to_ascii_uppercase().as_str()) { "Z" } else { zone };
    if let Ok(time) = format!("{time}{zone}").parse() {
        return Ok(time);
    }
    if !zone.contains('/') {
        return resolve_zone_abbreviation(time, zone);
    }
    let known =
        TimeZone::get(zone).map_err(|_| anyhow!("this machine knows no time zone {zone}: give an offset such as +01:00"))?;
    known
        .to_ambiguous_timestamp(time)
        .unambiguous()
        .map_err(|_| anyhow!("a clock change in {zone} repeats or skips that time: give an offset"))
}

/// Accepts an abbreviation if all zones that use it at that time agree.
fn resolve_zone_abbreviation(time: DateTime, abbreviation: &str) -> anyhow::Result<Timestamp> {
    let mut meanings = BTreeMap::new();
    for zone in jiff::tz::db().available().filter_map(|name| TimeZone::get(name.as_str()).ok()) {
        let candidates = zone.to_ambiguous_timestamp(time);
        for instant in [candidates.earlier(), candidates.later()].into_iter().flatten() {
            let info = zone.to_offset_info(instant);
            if info.abbreviation().eq_ignore_ascii_case(abbreviation) {
                meanings.insert(info.offset().to_timestamp(time)?, info.offset().to_string());
            }
        }
    }
    match meanings.first_key_value() {
        Some((instant, _)) if meanings.len() == 1 => Ok(*instant),
        Some(_) => bail!("{abbreviation} can mean {}: give the offset", meanings.into_values().collect::<Vec<_>>().join(" or ")),
        None => bail!("no time zone is called {abbreviation} at that time: give an offset such as +01:00"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_log_time_formats_are_parsed() {
        let same = [
            "2026-12-27T07:49:02Z",
            "2026-12-27 08:49:02+01",
            "2026-12-27 07:49:02.000 UTC",
            "2026-12-27 07:49:02 GMT",
            "2026-12-27 07:49:02 +0000",
            "2026-12-27 13:19:02 +05:30",
            "2026-12-27 08:49:02 Europe/Berlin",
            "2026-12-27 08:49:02,000 CET",
            "2026-12-27  7:49:02 utc",
            "261227  7:49:02 UTC",
            "Sun Dec 27 02:49:02 EST 2026",
            "Sun, 27 Dec 2026 07:49:02 +0000",
            "27/Dec/2026:07:49:02 +0000",
            "2026-12-27 08:49:02 +0100 CET",
            "@1798357742",
        ];
        for text in same {
            assert_eq!(
                parse(text).map(|time| time.to_string()).map_err(|error| format!("{error:#}")),
                Ok(same[0].to_owned()),
                "{text}"
            );
        }
    }

    #[test]
    fn ambiguous_time_is_rejected() {
        let ambiguous = [
            "2026-12-27 07:49:02",
            "2026-12-27 07:49:02 CST",
            "2026-10-25 02:30:00 Europe/Berlin",
            "2026-12-27 07:49:02 UTC+1",
            "2026-12-27 UTC",
            "01/02/26 07:49:02 UTC",
        ];
        for text in ambiguous {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn unix_time_keeps_its_fraction() {
        assert_eq!(parse("@1798357742.299").unwrap().to_string(), "2026-12-27T07:49:02.299Z");
    }
}
