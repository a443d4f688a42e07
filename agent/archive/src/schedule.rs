//! The base backup schedule. No I/O.

use std::str::FromStr as _;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// The default backup time is between 0:00 and 5:00.
const NIGHT_MINUTES: u32 = 300;

/// A backup that does not exist this long after its scheduled time counts as missed.
const GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(6);

#[derive(Clone, Debug)]
pub struct Schedule {
    times: jiff_cron::Schedule,
    zone: TimeZone,
}

impl Schedule {
    /// Parses `02:30` or a cron expression (minute, hour, day, month, weekday), followed by a time zone unless it is UTC. The
    /// default is a minute of the night derived from the cluster name, so that clusters do not all start at once.
    pub fn parse(text: Option<&str>, cluster: &str) -> Result<Self, String> {
        let Some(text) = text else {
            let minute =
                cluster.bytes().fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte))) % NIGHT_MINUTES;
            return Self::parse(Some(&format!("{:02}:{:02}", minute / 60, minute % 60)), cluster);
        };
        let invalid =
            |reason: String| format!("'{text}': {reason}: use, for example, \"02:30 Europe/Berlin\" or \"30 2 * * 1-5\"");
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let has_zone = matches!(words.len(), 2 | 6);
        let zone = match words.pop_if(|word| has_zone && word.starts_with(char::is_alphabetic)) {
            Some(name) => TimeZone::get(name).map_err(|_| invalid(format!("unknown time zone {name}")))?,
            None => TimeZone::UTC,
        };
        let cron = match words.as_slice() {
            [time] => {
                let (hour, minute) = time.split_once(':').ok_or_else(|| invalid("invalid time of day".to_owned()))?;
                format!("{minute} {hour} * * *")
            }
            [minute, hour, day, month, weekday] => {
                let weekday = convert_weekdays(weekday)
                    .ok_or_else(|| invalid("days of the week are 0 to 7, where 0 and 7 are Sunday".to_owned()))?;
                format!("{minute} {hour} {day} {month} {weekday}")
            }
            _ => return Err(invalid("a cron expression has five fields".to_owned())),
        };
        let times = jiff_cron::Schedule::from_str(&format!("0 {cron}")).map_err(|error| invalid(error.to_string()))?;
        Ok(Self { times, zone })
    }

    /// The first scheduled time after `last`.
    #[must_use]
    pub fn next(&self, last: Timestamp) -> Option<Timestamp> {
        self.times.after(last.to_zoned(self.zone.clone())).next().map(|next| next.timestamp())
    }

    /// When the run that follows `last` counts as missed.
    #[must_use]
    pub fn overdue_at(&self, last: Timestamp) -> Option<Timestamp> {
        self.next(last)?.checked_add(GRACE_PERIOD).ok()
    }

    /// Returns how many backups were scheduled after `from` up to `now` (1000 at most), and how many of them were taken. A
    /// scheduled backup counts as taken if one of `bases` lies between its time and the next scheduled time. The last one is not
    /// counted while it may still be running.
    #[must_use]
    pub fn adherence(&self, from: Timestamp, now: Timestamp, bases: &[Timestamp]) -> (u64, u64) {
        let times = || self.times.after(from.to_zoned(self.zone.clone())).map(|time| time.timestamp());
        let slots = times().zip(times().skip(1)).take(1000).take_while(|(time, _)| *time <= now);
        slots.fold((0, 0), |(planned, taken), (time, next)| {
            let is_taken = bases.iter().any(|base| (time..next).contains(base));
            let is_due = is_taken || next <= now || now.duration_since(time) > GRACE_PERIOD;
            (planned + u64::from(is_due), taken + u64::from(is_taken))
        })
    }
}

/// Converts weekday numbers: Sunday is 0 or 7 in cron, but 1 in the library. Names are the same in both.
fn convert_weekdays(field: &str) -> Option<String> {
    let item = |item: &str| {
        if !item.starts_with(|first: char| first.is_ascii_digit()) {
            return Some(item.to_owned());
        }
        let (days, step) = item.split_once('/').map_or((item, None), |(days, step)| (days, Some(step)));
        let open_end = if step.is_some() { "7" } else { days };
        let (first, last) = days.split_once('-').unwrap_or((days, open_end));
        let (first, last, step) =
            (first.parse::<u8>().ok()?, last.parse::<u8>().ok()?, step.unwrap_or("1").parse::<usize>().ok()?);
        (first <= last && last <= 7 && step > 0)
            .then(|| (first..=last).step_by(step).map(|day| (day % 7 + 1).to_string()).collect::<Vec<_>>().join(","))
    };
    Some(field.split(',').map(item).collect::<Option<Vec<_>>>()?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(text: Option<&str>, last: &str) -> String {
        let schedule = Schedule::parse(text, "shop").expect("a valid schedule");
        schedule.next(last.parse().expect("a valid timestamp")).expect("a time").to_string()
    }

    #[test]
    fn time_of_day_follows_the_zone_across_daylight_saving() {
        assert_eq!(next(Some("02:30"), "2026-11-21T02:30:00Z"), "2026-11-22T02:30:00Z");
        assert_eq!(next(Some("04:00 Europe/Berlin"), "2026-07-21T10:00:00Z"), "2026-07-22T02:00:00Z");
        assert_eq!(next(Some("0 4 * * * Europe/Berlin"), "2026-11-21T10:00:00Z"), "2026-11-22T03:00:00Z");
    }

    #[test]
    fn weekday_range_with_a_step_is_not_a_time_zone() {
        assert_eq!(next(Some("0 4 * * MON-FRI/2"), "2026-11-23T10:00:00Z"), "2026-11-25T04:00:00Z");
    }

    #[test]
    fn default_schedule_runs_at_night() {
        let hour = &next(None, "2026-11-21T06:00:00Z")["2026-11-22T".len()..][..2];
        assert!(hour < "05", "{hour}");
    }

    #[test]
    fn invalid_schedule_is_rejected_with_an_example() {
        for text in ["25:00", "2", "0 2 * *", "02:00 Europe/Atlantis", "x y z a b", "0 2 * * 8"] {
            assert!(Schedule::parse(Some(text), "shop").expect_err(text).contains("Europe/Berlin"), "{text}");
        }
    }

    #[test]
    fn weekdays_use_cron_numbering() {
        // Each case gives the day of the first run after Saturday, 21 November.
        for (days, day) in [("1-5", 23), ("0", 22), ("7", 22), ("5-7", 22), ("2,4", 24), ("3-6/2", 25), ("FRI", 27), ("6", 28)] {
            let next = next(Some(&format!("30 2 * * {days}")), "2026-11-21T10:00:00Z");
            assert_eq!(next, format!("2026-11-{day}T02:30:00Z"), "{days}");
        }
    }

    #[test]
    fn backup_counts_only_for_its_own_schedule_slot() {
        let schedule = Schedule::parse(Some("02:00"), "shop").expect("a valid schedule");
        let at = |day: u8, hour: u8| format!("2026-11-{day:02}T{hour:02}:10:00Z").parse::<Timestamp>().expect("a timestamp");
        let bases = [at(2, 2), at(2, 15), at(4, 2)];
        assert_eq!(schedule.adherence(at(1, 12), at(5, 3), &bases), (3, 2), "the backup of the 5th may still be running");
        assert_eq!(schedule.adherence(at(1, 12), at(5, 12), &bases), (4, 2));
    }
}
