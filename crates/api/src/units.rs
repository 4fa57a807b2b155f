//! Durations and sizes as text, such as `"150ms"` and `"64MiB"`. The conversion is exact in both
//! directions. Any unambiguous spelling is accepted.

use std::fmt;
use std::time::Duration;

use serde::{Deserializer, Serializer, de};

const DURATIONS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
const SIZES: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
/// Size units that are accepted but never written.
const OTHER_SIZES: [(&str, u64); 8] = [
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("Ti", 1 << 40),
    ("Gi", 1 << 30),
    ("Mi", 1 << 20),
    ("Ki", 1 << 10),
];

/// Parses `"150ms"`, `"30s"`, `"5m"`, `"2h"` or `"1d"`, and `"30"`, which means seconds. `None`: the
/// text is not a duration.
#[must_use]
pub fn parse_duration(text: &str) -> Option<Duration> {
    parse_exact_duration(text).or_else(|| parse(text, &[("", 1)]).map(Duration::from_secs))
}

/// Like [`parse_duration`], but requires a unit. For settings where a bare number could also mean
/// milliseconds.
fn parse_exact_duration(text: &str) -> Option<Duration> {
    parse(text, &DURATIONS).map(Duration::from_millis)
}

/// Parses `"512B"`, `"16KiB"`, `"64MiB"`, `"2GiB"` or `"1TiB"`, and `"1GB"`, which is 10^9 bytes.
/// `None`: the text is not a size.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    // `Gb` would be bits.
    let is_bits = ["Tb", "Gb", "Mb", "Kb"].iter().any(|unit| text.trim().ends_with(unit));
    parse(text, &SIZES).or_else(|| parse(text, &OTHER_SIZES)).filter(|_| !is_bits)
}

/// Writes a duration in the largest unit that is exact. Fractions of a millisecond are dropped.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    show(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX), &DURATIONS, "ms")
}

/// Writes a size in the largest unit that is exact.
#[must_use]
pub fn show_size(bytes: u64) -> String {
    show(bytes, &SIZES, "B")
}

fn parse(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let text = text.trim();
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = unit.trim_start();
    let (_, factor) = units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}

fn show(number: u64, units: &[(&str, u64)], smallest: &str) -> String {
    let fits = |factor: u64| number >= factor && number.is_multiple_of(factor);
    let (name, factor) =
        units.iter().copied().find(|(_, factor)| fits(*factor)).unwrap_or((smallest, 1));
    format!("{}{name}", number / factor)
}

/// `#[serde(with = "units::duration")]` for a [`Duration`].
pub mod duration {
    use super::{Deserializer, Duration, Serializer, Text, parse_duration, show_duration};

    /// Writes the duration as text.
    pub fn serialize<S: Serializer>(duration: &Duration, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&show_duration(*duration))
    }

    /// Reads the duration from text.
    ///
    /// # Errors
    /// The text is not a duration.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
        input.deserialize_any(Text {
            read: parse_duration,
            number: Some(Duration::from_secs),
            wanted: "a duration with its unit, such as \"150ms\", \"30s\" or \"5m\"",
        })
    }
}

/// Like [`duration`], for times that are often given in milliseconds: a number has to have its unit.
pub mod exact_duration {
    use super::{Deserializer, Duration, Text, parse_exact_duration};

    pub use super::duration::serialize;

    /// Reads the duration from text.
    ///
    /// # Errors
    /// The text is not a duration with a unit.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
        input.deserialize_str(Text {
            read: parse_exact_duration,
            number: None,
            wanted: "a duration with its unit, such as \"150ms\", \"30s\" or \"5m\"",
        })
    }
}

/// `#[serde(with = "units::size")]` for a number of bytes.
pub mod size {
    use super::{Deserializer, Serializer, Text, parse_size, show_size};

    /// Writes the size as text.
    pub fn serialize<S: Serializer>(bytes: &u64, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&show_size(*bytes))
    }

    /// Reads the size from text.
    ///
    /// # Errors
    /// The text is not a size.
    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
        input.deserialize_str(Text {
            read: parse_size,
            number: None,
            wanted: "a size with its unit, such as \"512B\", \"64MiB\" or \"2GiB\"",
        })
    }
}

struct Text<T> {
    read: fn(&str) -> Option<T>,
    /// Converts a number without a unit, if that is unambiguous.
    number: Option<fn(u64) -> T>,
    wanted: &'static str,
}

impl<T> de::Visitor<'_> for Text<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.wanted)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        (self.read)(text).ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        let wrong = || E::invalid_type(de::Unexpected::Unsigned(number), &self);
        self.number.map(|of| of(number)).ok_or_else(wrong)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        match u64::try_from(number) {
            Ok(number) => self.visit_u64(number),
            Err(_) => Err(E::invalid_type(de::Unexpected::Signed(number), &self)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_exact_both_ways() {
        for (text, millis) in
            [("0ms", 0), ("150ms", 150), ("30s", 30_000), ("90s", 90_000), ("5m", 300_000)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
            assert_eq!(show_duration(Duration::from_millis(millis)), text);
        }
        for (text, bytes) in [("0B", 0), ("512B", 512), ("64MiB", 64 << 20), ("3GiB", 3 << 30)] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
            assert_eq!(show_size(bytes), text);
        }
    }

    #[test]
    fn spellings_with_one_meaning_are_accepted() {
        for (text, millis) in [("30", 30_000), (" 30 S ", 30_000), ("5 Ms", 5), ("2M", 120_000)] {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for (text, bytes) in [
            ("1GB", 1_000_000_000),
            ("1 GiB", 1 << 30),
            ("2gib", 2 << 30),
            ("3Mi", 3 << 20),
            ("4 kb", 4000),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
    }

    #[test]
    fn what_has_no_number_or_no_room_or_two_meanings_is_refused() {
        for text in ["", "+5", "ms", "-5s", "1.5s", "5 sec", "99999999999999999999s"] {
            assert_eq!(parse_duration(text), None, "{text:?}");
        }
        assert_eq!(parse_exact_duration("30"), None);
        for text in ["", "5", "MiB", "5M", "5Mb", "18446744073709551615KiB"] {
            assert_eq!(parse_size(text), None, "{text:?}");
        }
    }
}
