//! The base backup schedule. Pure.

use std::str::FromStr as _;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// Minutes between 0:00 and 5:00, in which clusters that were told nothing have their turn.
const NIGHT: u32 = 300;

/// A base that is not there so long after its time is missed.
const MAKING: SignedDuration = SignedDuration::from_hours(6);

/// A plan of times.
#[derive(Clone, Debug)]
pub struct Schedule {
    times: jiff_cron::Schedule,
    zone: TimeZone,
}

// === impl Schedule ===

impl Schedule {
    /// `02:30`, or a line of cron (minute, hour, day, month, weekday); both with a time zone behind it, if not UTC. Where nothing is
    /// said, a minute of the night is chosen by the cluster's name, so that not all begin at once.
    ///
    /// # Errors
    ///
    /// What is wrong with it, for people.
    pub fn read(text: Option<&str>, cluster: &str) -> Result<Self, String> {
        let Some(text) = text else {
            let minute = cluster.bytes().fold(7_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(byte))) % NIGHT;
            return Self::read(Some(&format!("{:02}:{:02}", minute / 60, minute % 60)), cluster);
        };
        let wrong = |why: String| format!("'{text}': {why}: use, for example, \"02:30 Europe/Berlin\" or \"30 2 * * 1-5\"");
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let zone =
            match words.last().filter(|word| word.contains('/') && word.starts_with(char::is_alphabetic) || **word == "UTC") {
                Some(name) => TimeZone::get(name).map_err(|_| wrong(format!("unknown time zone {name}")))?,
                None => TimeZone::UTC,
            };
        if zone != TimeZone::UTC || words.last() == Some(&"UTC") {
            words.pop();
        }
        let line = match words.as_slice() {
            [time] => {
                let (hour, minute) = time.split_once(':').ok_or_else(|| wrong("invalid time of day".to_owned()))?;
                format!("{minute} {hour} * * *")
            }
            [minute, hour, day, month, weekday] => {
                let weekday =
                    weekdays(weekday).ok_or_else(|| wrong("days of the week are 0 to 7, where 0 and 7 are Sunday".to_owned()))?;
                format!("{minute} {hour} {day} {month} {weekday}")
            }
            _ => return Err(wrong("a cron expression has five fields".to_owned())),
        };
        let times = jiff_cron::Schedule::from_str(&format!("0 {line}")).map_err(|error| wrong(error.to_string()))?;
        Ok(Self { times, zone })
    }

    /// The first time behind `last`.
    #[must_use]
    pub fn next(&self, last: Timestamp) -> Option<Timestamp> {
        self.times.after(last.to_zoned(self.zone.clone())).next().map(|next| next.timestamp())
    }

    /// When the run that follows `last` counts as missed.
    #[must_use]
    pub fn overdue_at(&self, last: Timestamp) -> Option<Timestamp> {
        self.next(last)?.checked_add(MAKING).ok()
    }

    /// How many times there were behind `from` up to `now` (1000 at most), and after how many of them one of `bases` was made before the
    /// next one came. The last one does not count while its base may be in the making.
    #[must_use]
    pub fn kept(&self, from: Timestamp, now: Timestamp, bases: &[Timestamp]) -> (u64, u64) {
        let times = || self.times.after(from.to_zoned(self.zone.clone())).map(|time| time.timestamp());
        let turns = times().zip(times().skip(1)).take(1000).take_while(|(time, _)| *time <= now);
        turns.fold((0, 0), |(planned, made), (time, next)| {
            let is_made = bases.iter().any(|base| (time..next).contains(base));
            let counts = is_made || next <= now || now.duration_since(time) > MAKING;
            (planned + u64::from(counts), made + u64::from(is_made))
        })
    }
}

/// Cron counts the days of the week from Sunday, 0 or 7; the library from Sunday, 1. Names mean the same to both.
fn weekdays(field: &str) -> Option<String> {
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
        let schedule = Schedule::read(text, "shop").expect("a plan");
        schedule.next(last.parse().expect("an instant")).expect("a time").to_string()
    }

    #[test]
    fn a_time_of_the_day_is_that_of_its_zone_in_summer_and_winter() {
        assert_eq!(next(Some("02:30"), "2026-11-21T02:30:00Z"), "2026-11-22T02:30:00Z");
        assert_eq!(next(Some("04:00 Europe/Berlin"), "2026-07-21T10:00:00Z"), "2026-07-22T02:00:00Z");
        assert_eq!(next(Some("0 4 * * * Europe/Berlin"), "2026-11-21T10:00:00Z"), "2026-11-22T03:00:00Z");
    }

    #[test]
    fn who_says_nothing_has_a_minute_of_the_night() {
        let hour = &next(None, "2026-11-21T06:00:00Z")["2026-11-22T".len()..][..2];
        assert!(hour < "05", "{hour}");
    }

    #[test]
    fn nonsense_is_refused_with_an_example() {
        for text in ["25:00", "2", "0 2 * *", "02:00 Europe/Atlantis", "x y z a b", "0 2 * * 8"] {
            assert!(Schedule::read(Some(text), "shop").expect_err(text).contains("Europe/Berlin"), "{text}");
        }
    }

    #[test]
    fn days_of_the_week_are_counted_as_cron_counts_them() {
        // After Saturday, the 21st.
        for (days, day) in [("1-5", 23), ("0", 22), ("7", 22), ("5-7", 22), ("2,4", 24), ("3-6/2", 25), ("FRI", 27), ("6", 28)] {
            let next = next(Some(&format!("30 2 * * {days}")), "2026-11-21T10:00:00Z");
            assert_eq!(next, format!("2026-11-{day}T02:30:00Z"), "{days}");
        }
    }

    #[test]
    fn a_base_counts_for_its_own_turn_and_makes_up_for_no_other() {
        let schedule = Schedule::read(Some("02:00"), "shop").expect("a plan");
        let at = |day: u8, hour: u8| format!("2026-11-{day:02}T{hour:02}:10:00Z").parse::<Timestamp>().expect("an instant");
        let bases = [at(2, 2), at(2, 15), at(4, 2)];
        assert_eq!(schedule.kept(at(1, 12), at(5, 3), &bases), (3, 2), "that of the 5th may be in the making");
        assert_eq!(schedule.kept(at(1, 12), at(5, 12), &bases), (4, 2));
    }
}
