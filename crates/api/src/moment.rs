//! Points in time as people type or paste them. They are represented as Unix milliseconds.
//!
//! Libraries that parse free-form dates guess at repeated hours and zone abbreviations. A wrong
//! guess would revert to the wrong state, so this module accepts a list of formats instead.

mod calendar;
#[cfg(test)]
mod tests;

use std::time::SystemTime;

use chrono::{DateTime, Local, NaiveDateTime, SecondsFormat, Utc};
use tz::TimeZone;

use crate::units::parse_duration_with;

/// How far a time may be ahead of the clock, because it may come from another machine.
const CLOCK_SKEW_MS: u64 = 1_000;
/// The numbers that are Unix seconds without an `@`: July 2017 to 2286. Revisions start at 1, and
/// after a restore at the time in microseconds.
const UNIX_SECONDS: std::ops::Range<i64> = 1_500_000_000..10_000_000_000;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
/// The units that an age may have in addition to those of a duration.
const AGE_UNITS: [(&str, u64); 17] = [
    ("sec", SECOND),
    ("secs", SECOND),
    ("second", SECOND),
    ("seconds", SECOND),
    ("min", MINUTE),
    ("mins", MINUTE),
    ("minute", MINUTE),
    ("minutes", MINUTE),
    ("hr", HOUR),
    ("hrs", HOUR),
    ("hour", HOUR),
    ("hours", HOUR),
    ("day", DAY),
    ("days", DAY),
    ("w", 7 * DAY),
    ("week", 7 * DAY),
    ("weeks", 7 * DAY),
];
/// Units without a fixed length. They are recognized only to name the cause.
const VAGUE_UNITS: [(&str, u64); 7] =
    [("M", 0), ("mo", 0), ("month", 0), ("months", 0), ("y", 0), ("year", 0), ("years", 0)];

/// The end of the year 9999, the latest time that RFC 3339 can express.
pub const LATEST_MS: u64 = 253_402_300_799_999;

#[expect(clippy::disallowed_methods, reason = "clients resolve ages too, and have no node clock")]
fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a time or an age on this machine. A time without a zone is local.
/// Also returns a warning if the time is in the future.
pub fn parse_past(text: &str) -> Result<(u64, Option<String>), String> {
    Clock::local(|clock| clock.parse_past(text))
}

/// Parses a time or an age for a server, which does not know its client's zone.
pub fn parse_zoned(text: &str) -> Result<u64, String> {
    Clock { now_ms: wall_ms(), zone: None }.parse(text)
}

/// The current time and the local zone, which complete a partial time.
#[derive(Debug)]
pub struct Clock {
    now_ms: u64,
    /// `None` if the user's zone is unknown.
    zone: Option<TimeZone>,
}

impl Clock {
    /// A stopped clock in `zone`, which is a value of the variable `TZ`. `None`: it is invalid.
    #[must_use]
    pub fn fixed(now_ms: u64, zone: &str) -> Option<Self> {
        Some(Self { now_ms, zone: Some(TimeZone::from_posix_tz(zone).ok()?) })
    }

    /// Runs `parse` in this machine's zone. chrono, which [`local`] uses, finds the same one, but
    /// ignores an invalid `TZ`.
    fn local<T>(parse: impl FnOnce(&Self) -> Result<T, String>) -> Result<T, String> {
        let system = || TimeZone::from_posix_tz(&iana_time_zone::get_timezone().ok()?).ok();
        let zone = match std::env::var("TZ").as_deref() {
            // These need no zone database.
            Ok("" | "UTC" | "Etc/UTC" | "GMT") => Some(TimeZone::utc()),
            Ok(name) => TimeZone::from_posix_tz(name).ok(),
            Err(_) => Some(TimeZone::local().ok().or_else(system).unwrap_or_else(TimeZone::utc)),
        };
        let clock = Self { now_ms: wall_ms(), zone };
        parse(&clock).map_err(|why| match clock.zone {
            Some(_) => why,
            None => format!("the variable TZ names no known zone; {}", why.replace("%2B", "+")),
        })
    }

    /// Parses an age, Unix seconds, or a date and time.
    pub fn parse(&self, text: &str) -> Result<u64, String> {
        let text = text.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
        if let Some(age_ms) = age_ms(text, &AGE_UNITS) {
            return Ok(self.now_ms.saturating_sub(age_ms));
        }
        if age_ms(text, &[&AGE_UNITS[..], &VAGUE_UNITS].concat()).is_some() {
            return Err(
                "months and years have no fixed length, and M can mean months or minutes: \
                        use m, h, d or w"
                    .into(),
            );
        }
        let number = text.strip_prefix('@').unwrap_or(text);
        let ms = match NaiveDateTime::parse_from_str(number, "%s%.f").map(|it| it.and_utc()) {
            Ok(time) if number != text || UNIX_SECONDS.contains(&time.timestamp()) => {
                time.timestamp_millis()
            }
            _ if text.starts_with(|it: char| it.is_ascii_digit())
                && text.parse::<f64>().is_ok() =>
            {
                return Err("expected a time, but this number is not a recent time in Unix \
                            seconds: an age needs a unit, as in 30m, and a revision has its own \
                            option"
                    .into());
            }
            _ => calendar::parse(text, date(self.now_ms), self.zone.as_ref())?,
        };
        ms.try_into().map_err(|_| "the time is before 1970".to_owned())
    }

    /// Like [`Self::parse`], but also returns a warning if the time is in the future. Such a time is
    /// not clamped, because the nodes' clocks may be ahead of this one.
    pub fn parse_past(&self, text: &str) -> Result<(u64, Option<String>), String> {
        let ms = self.parse(text)?;
        if ms <= self.now_ms.saturating_add(CLOCK_SKEW_MS) {
            return Ok((ms, None));
        }
        let yesterday = format!("yesterday {}", text.trim());
        let advice = match self.parse(&yesterday) {
            Ok(_) => format!("did you mean {yesterday:?}?"),
            Err(_) => "check the date and the zone".to_owned(),
        };
        let warning = format!(
            "{} is in the future (it is now {}), so it means the present; {advice}",
            utc(ms),
            utc(self.now_ms)
        );
        Ok((ms, Some(warning)))
    }
}

/// Parses `now`, `1h30m`, `5 minutes ago` or `an hour ago`.
fn age_ms(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let mut words: Vec<_> = text.split_whitespace().collect();
    words.pop_if(|last| last.eq_ignore_ascii_case("ago"));
    let first = words.first_mut()?;
    match first.to_ascii_lowercase().as_str() {
        "a" | "an" => *first = "1",
        "now" => return text.eq_ignore_ascii_case("now").then_some(0),
        _ => {}
    }
    parse_duration_with(&words.join(" "), units)?.as_millis().try_into().ok()
}

fn date(ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(ms.min(LATEST_MS).cast_signed()).unwrap_or_default()
}

/// Formats a time as in the API: RFC 3339, in UTC.
#[must_use]
pub fn utc(ms: u64) -> String {
    date(ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Like [`utc`] for a stored time, which is 0 if unknown and may come from a wrong clock.
#[must_use]
pub fn format_time(ms: u64) -> Option<String> {
    (1..=LATEST_MS).contains(&ms).then(|| utc(ms))
}

/// Formats a time in the local zone, with its offset.
#[must_use]
pub fn local(ms: u64) -> String {
    date(ms).with_timezone(&Local).format("%Y-%m-%d %H:%M:%S%.f %:z").to_string()
}
