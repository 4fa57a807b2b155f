//! Counters: ordinary keys whose value is a decimal 64-bit integer.

use bytes::Bytes;

/// Adds to a counter. A missing key counts as 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Increment {
    pub key: Bytes,
    pub by: i64,
    /// It limits only a negative `by`, so that a counter outside its bounds can return into them.
    pub min: Option<i64>,
    /// It limits only a positive `by`.
    pub max: Option<i64>,
    /// The time to live, unless the key has a TTL or a lease. Before [`crate::rules::COUNTER_TTLS`], it
    /// applies only to a new key.
    pub ttl_ms: Option<u64>,
}

/// Why a counter cannot be incremented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterFault {
    /// The sum would pass `min` or `max`.
    Bound {
        /// The counter's value, which stays.
        value: i64,
        /// Its remaining time to live; 0: it has none.
        ttl_ms: u64,
    },
    NotInteger,
    /// The stored integer or the sum needs more than 64 bits.
    Overflow,
}

impl Increment {
    /// Typed readers take such a value for a number.
    pub const CONTENT_TYPE: &str = "application/json";
    /// The longest value that an increment writes.
    pub const VALUE_MAX: usize = "-9223372036854775808".len();

    /// The new value of a counter that has `stored` and a remaining `ttl_ms`.
    pub(crate) fn sum(&self, stored: &[u8], ttl_ms: u64) -> Result<i64, CounterFault> {
        let value = parse(stored)?;
        let sum = i128::from(value) + i128::from(self.by);
        let is_above = self.by > 0 && self.max.is_some_and(|max| sum > max.into());
        let is_below = self.by < 0 && self.min.is_some_and(|min| sum < min.into());
        if is_above || is_below {
            return Err(CounterFault::Bound { value, ttl_ms });
        }
        sum.try_into().map_err(|_| CounterFault::Overflow)
    }
}

/// Accepts `-?[0-9]+` between ASCII white space, as `echo 5 | curl` writes it.
fn parse(stored: &[u8]) -> Result<i64, CounterFault> {
    const SPACE: [char; 6] = [' ', '\t', '\n', '\x0b', '\x0c', '\r'];
    let text = str::from_utf8(stored).map_err(|_| CounterFault::NotInteger)?.trim_matches(SPACE);
    let digits = text.strip_prefix('-').unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return Err(CounterFault::NotInteger);
    }
    text.parse().map_err(|_| CounterFault::Overflow)
}

#[cfg(test)]
mod tests {
    use super::CounterFault::{Bound, NotInteger, Overflow};
    use super::*;

    #[test]
    fn sums_and_their_faults() {
        let (largest, smallest) = (i64::MAX.to_string(), i64::MIN.to_string());
        for (stored, by, min, max, expected) in [
            ("41", 1, None, None, Ok(42)),
            (" \t-007\r\n", 2, None, None, Ok(-5)),
            ("9", 1, None, Some(10), Ok(10)),
            ("10", 1, None, Some(10), Err(Bound { value: 10, ttl_ms: 7 })),
            ("0", -1, Some(0), None, Err(Bound { value: 0, ttl_ms: 7 })),
            ("20", -1, Some(0), Some(10), Ok(19)),
            ("-20", 1, Some(0), Some(10), Ok(-19)),
            ("20", 0, Some(0), Some(10), Ok(20)),
            (&largest, 1, None, None, Err(Overflow)),
            (&smallest, -1, None, None, Err(Overflow)),
            (&largest, 1, None, Some(0), Err(Bound { value: i64::MAX, ttl_ms: 7 })),
            ("9223372036854775808", -1, None, None, Err(Overflow)),
        ] {
            let increment = Increment { key: Bytes::new(), by, min, max, ttl_ms: None };
            assert_eq!(increment.sum(stored.as_bytes(), 7), expected, "{stored:?} {by}");
        }
        for stored in
            ["", " ", "-", "+1", "1.0", "1e3", "1 2", "--1", "\"1\"", "\u{a0}1", "\u{661}"]
        {
            assert_eq!(parse(stored.as_bytes()), Err(NotInteger), "{stored:?}");
        }
    }
}
