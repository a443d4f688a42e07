//! The maintenance window for restarts: `Sun 02:00-05:00 Europe/Berlin`, `Sat,Sun 22:00-04:00`, `01:00-03:00`.

use jiff::Timestamp;
use jiff::civil::{Time, Weekday};
use jiff::tz::TimeZone;

const DAYS: [(&str, Weekday); 7] = [
    ("Mon", Weekday::Monday),
    ("Tue", Weekday::Tuesday),
    ("Wed", Weekday::Wednesday),
    ("Thu", Weekday::Thursday),
    ("Fri", Weekday::Friday),
    ("Sat", Weekday::Saturday),
    ("Sun", Weekday::Sunday),
];

#[derive(Clone, Debug, PartialEq)]
pub(super) struct MaintenanceWindow {
    /// The days on which the window opens. Empty means every day.
    days: Vec<Weekday>,
    start: Time,
    /// Falls on the next day if it is not later than `start`.
    end: Time,
    zone: TimeZone,
}

impl MaintenanceWindow {
    /// `None` if the syntax or the time zone is invalid.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let days = match words.first()?.starts_with(|c: char| c.is_ascii_alphabetic()) {
            true => words.remove(0).split(',').map(parse_weekday).collect::<Option<Vec<_>>>()?,
            false => Vec::new(),
        };
        let (start, end) = words.first()?.split_once('-')?;
        let time = |text: &str| Time::strptime("%H:%M", text).ok();
        let zone = match words.get(1) {
            Some(name) => TimeZone::get(name).ok()?,
            None => TimeZone::UTC,
        };
        (words.len() <= 2).then_some(Self { days, start: time(start)?, end: time(end)?, zone })
    }

    pub(super) fn is_open(&self, now: Timestamp) -> bool {
        let now = now.to_zoned(self.zone.clone());
        let (time, today) = (now.time(), now.weekday());
        let opens_on = |day: Weekday| self.days.is_empty() || self.days.contains(&day);
        if self.start < self.end {
            return opens_on(today) && self.start <= time && time < self.end;
        }
        (opens_on(today) && self.start <= time) || (opens_on(today.previous()) && time < self.end)
    }
}

fn parse_weekday(text: &str) -> Option<Weekday> {
    DAYS.iter().find(|(name, _)| *name == text).map(|(_, day)| *day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_window_uses_its_time_zone_and_can_span_midnight() {
        // 2026-01-04 is a Sunday; Berlin is an hour ahead in winter, and two in summer.
        for (text, now, open) in [
            ("Sun 02:00-05:00 Europe/Berlin", "2026-01-04T01:00:00Z", true),
            ("Sun 02:00-05:00 Europe/Berlin", "2026-01-04T04:00:00Z", false),
            ("Sun 02:00-05:00 Europe/Berlin", "2026-07-05T00:00:00Z", true),
            ("Sun 02:00-05:00", "2026-01-05T03:00:00Z", false),
            ("Sat,Sun 22:00-04:00", "2026-01-05T03:59:00Z", true),
            ("Sat,Sun 22:00-04:00", "2026-01-03T03:59:00Z", false),
            ("01:00-03:00", "2026-01-05T02:00:00Z", true),
        ] {
            assert_eq!(MaintenanceWindow::parse(text).unwrap().is_open(now.parse().unwrap()), open, "{text} {now}");
        }
        for invalid in ["", "Sunday 02:00-05:00", "02:00", "02:00-25:00", "02:00-05:00 Atlantis", "02:00-05:00 UTC now"] {
            assert_eq!(MaintenanceWindow::parse(invalid), None, "{invalid}");
        }
    }
}
