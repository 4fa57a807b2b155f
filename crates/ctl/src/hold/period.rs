//! The periods of `lock run --once-per`. They come from this machine's clock: cron has started the
//! command by the same clock, so skew between machines cancels out.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Local};

use crate::endpoints::parse_time;
use api::moment;

const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Debug)]
pub(super) struct Period {
    length: Duration,
    /// The local date, ISO week or month, or for shorter periods their start in UTC.
    pub(super) name: String,
}

#[expect(clippy::disallowed_methods, reason = "a client has no node clock")]
pub(super) fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

impl Period {
    /// Parses a length. The clock is read here, before any request can delay it.
    pub(super) fn current(length: &str) -> Result<Self, String> {
        Self::at(length, wall_ms())
    }

    fn at(length: &str, ms: u64) -> Result<Self, String> {
        let local = |length, format| {
            let time = DateTime::from_timestamp_millis(ms.cast_signed()).unwrap_or_default();
            Self { length, name: time.with_timezone(&Local).format(format).to_string() }
        };
        let divides_day =
            |it: &Duration| it.subsec_nanos() == 0 && DAY.as_secs().is_multiple_of(it.as_secs());
        match (length.trim(), parse_time(length).ok().filter(divides_day)) {
            ("1mo", _) => Ok(local(31 * DAY, "%Y-%m")),
            ("1w", _) => Ok(local(7 * DAY, "%G-W%V")),
            (_, Some(DAY)) => Ok(local(DAY, "%F")),
            (_, Some(length)) => {
                let name = moment::utc(ms - ms % (length.as_secs() * 1000)).replace(".000", "");
                Ok(Self { length, name })
            }
            (_, None) => Err("the period must be 1w or 1mo, or divide a day into whole seconds, \
                              such as 15m, 6h or 1d"
                .into()),
        }
    }

    /// How long the period's record is kept.
    pub(super) fn retention(&self) -> Duration {
        (self.length * 30).max(Duration::from_hours(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(length: &str, time: &str) -> String {
        Period::at(length, moment::parse_zoned(time).unwrap()).unwrap().name
    }

    #[test]
    fn short_periods_count_from_midnight_utc() {
        assert_eq!(name("15m", "2027-01-31T03:29:59.999Z"), "2027-01-31T03:15:00Z");
        assert_eq!(name("15m", "2027-01-31T03:30:00Z"), "2027-01-31T03:30:00Z");
        for length in ["0", "500ms", "1.5s", "7m", "2d", "7d", "2w", "3mo", "daily"] {
            assert!(Period::at(length, 0).is_err(), "{length}");
        }
    }

    #[test]
    fn daylight_saving_neither_repeats_nor_skips_a_period() {
        const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
        // The zone belongs to the process, so the test starts itself again.
        if std::env::var("TZ").as_deref() != Ok(BERLIN) {
            let mut test = std::process::Command::new(std::env::current_exe().unwrap());
            let output = test.arg("daylight_saving_neither").env("TZ", BERLIN).output().unwrap();
            let text = String::from_utf8_lossy(&output.stdout);
            return assert!(text.contains("ok. 1 passed"), "{text}");
        }
        for time in [
            // In UTC, these two are on the same day.
            "2027-03-28T01:30:00+01:00",
            "2027-03-29T01:30:00+02:00",
            // This day has 25 hours, and 02:30 twice.
            "2027-10-31T00:00:00+02:00",
            "2027-10-31T02:30:00+02:00",
            "2027-10-31T02:30:00+01:00",
            "2027-10-31T23:59:59+01:00",
        ] {
            assert_eq!(name("1d", time), time[..10]);
        }
        // Weeks begin on Monday, and belong to the year of their Thursday.
        assert_eq!(name("1w", "2027-01-03T23:59:59+01:00"), "2026-W53");
        assert_eq!(name("1w", "2027-01-04T00:00:00+01:00"), "2027-W01");
        assert_eq!(name("1mo", "2027-10-31T23:59:59+01:00"), "2027-10");
        assert_eq!(name("1mo", "2027-11-01T00:00:00+01:00"), "2027-11");
        assert_eq!(name("1h", "2027-10-31T02:30:00+02:00"), "2027-10-31T00:00:00Z");
        assert_eq!(name("1h", "2027-10-31T02:30:00+01:00"), "2027-10-31T01:00:00Z");
    }
}
