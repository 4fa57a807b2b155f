//! The parser of `--at` and `?at=`.

use std::sync::LazyLock;

use api::moment::{self, Clock};

const NOW_MS: u64 = 1_798_545_600_000;

static CLOCK: LazyLock<Clock> =
    LazyLock::new(|| Clock::fixed(NOW_MS, "CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone"));

/// Any text. An accepted time survives being written and parsed again.
pub fn run(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let _ = moment::parse_zoned(&text);
    let parsed = CLOCK.parse(&text);
    if let Ok(ms) = parsed {
        assert_eq!(CLOCK.parse(&moment::utc(ms)), Ok(ms.min(moment::LATEST_MS)));
    }
    if let Ok((ms, warning)) = CLOCK.parse_past(&text) {
        assert_eq!(parsed, Ok(ms));
        assert_eq!(warning.is_some(), ms > NOW_MS + 1_000);
    }
}

/// One of each format.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let inputs = [
        "1w 2d ago",
        "yesterday at 2:05 pm",
        "@1798526040.5",
        "2026-10-25T02:30:00,5+01:00",
        "Sun Oct 25 02:30:00 CEST 2026",
        "Tue, 29 Dec 2026 07:34:00 +0100",
        "Dec 29 07:34:00.123456",
        "2026-12-29 07:34:00.5 +0100 CET m=+0.25",
        "2026/03/29 02:30:00",
        "01/02/2026",
    ];
    inputs.map(Vec::from).into()
}
