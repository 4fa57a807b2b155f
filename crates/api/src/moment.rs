//! Points in time as people write them. They are represented as Unix milliseconds.

use std::time::SystemTime;

use chrono::{DateTime, Local, NaiveDateTime, SecondsFormat, Utc};

/// The end of the year 9999, the latest time that RFC 3339 can express.
pub const LATEST_MS: u64 = 253_402_300_799_999;

#[expect(clippy::disallowed_methods, reason = "clients resolve ages too, and have no node clock")]
fn wall_ms() -> u64 {
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a date and time, or an age such as `10m`. A time without a zone is local.
pub fn parse_local(text: &str) -> Result<u64, String> {
    parse(text, |time| {
        let local = time.and_local_timezone(Local).single().map(|it| it.timestamp_millis());
        local.ok_or(
            "a clock change skipped or repeated this local time: add an offset such as +01:00",
        )
    })
}

/// Like [`parse_local`], for a server, which does not know its client's zone.
pub fn parse_zoned(text: &str) -> Result<u64, String> {
    parse(text, |_| Err("the time has no zone: add Z, or an offset such as %2B01:00"))
}

fn parse(text: &str, local: fn(NaiveDateTime) -> Result<i64, &'static str>) -> Result<u64, String> {
    let text = text.trim();
    // A bare number is more likely a revision or a Unix time than an age in seconds.
    if text.ends_with(char::is_alphabetic)
        && let Some(age) = crate::parse_duration(text)
    {
        return Ok(wall_ms().saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    let mut text = text.to_ascii_uppercase().replace("UTC", "Z").replacen('T', " ", 1);
    if !text.contains(':') {
        text += " 00:00";
    }
    let read = |form: &str| match DateTime::parse_from_str(&text, &format!("{form} %#z")) {
        Ok(time) => Some(Ok(time.timestamp_millis())),
        Err(_) => NaiveDateTime::parse_from_str(&text, form).ok().map(local),
    };
    let ms = read("%Y-%m-%d %H:%M:%S%.f").or_else(|| read("%Y-%m-%d %H:%M"));
    let ms = ms.ok_or("expected a time such as 2026-12-26T14:05:00Z, or an age such as 10m")??;
    ms.try_into().map_err(|_| "the time is before 1970".to_owned())
}

fn date(ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(ms.min(LATEST_MS).cast_signed()).unwrap_or_default()
}

/// Formats a time as in the API: RFC 3339, in UTC.
#[must_use]
pub fn utc(ms: u64) -> String {
    date(ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Formats a time in the local zone, with its offset.
#[must_use]
pub fn local(ms: u64) -> String {
    date(ms).with_timezone(&Local).format("%Y-%m-%d %H:%M:%S%.f %:z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utc_has_a_fixed_width_over_the_whole_range() {
        assert_eq!(utc(1), "1970-01-01T00:00:00.001Z");
        assert_eq!(utc(LATEST_MS), "9999-12-31T23:59:59.999Z");
        assert_eq!(utc(u64::MAX), utc(LATEST_MS));
    }

    #[test]
    fn usual_spellings_and_own_output_are_accepted() {
        let ms = parse_zoned("2026-12-26T14:05:00Z").unwrap();
        assert_eq!(utc(ms), "2026-12-26T14:05:00.000Z");
        for text in ["2026-12-26 14:05 UTC", "2026-12-26t15:05+01", &utc(ms), &local(ms)] {
            assert_eq!(parse_zoned(text), Ok(ms), "{text}");
        }
        assert_eq!(parse_local("2026-12-26").unwrap(), parse_local("2026-12-26 00:00:00").unwrap());
        let earliest = wall_ms() - 600_000;
        assert!(parse_zoned("10m").is_ok_and(|ms| (earliest..=wall_ms() - 600_000).contains(&ms)));
        for text in
            ["", "30", "14:05", "2026-12-26 14:05", "2026-02-30T00:00Z", "1969-01-01T00:00Z"]
        {
            assert!(parse_zoned(text).is_err(), "{text}");
        }
    }
}
