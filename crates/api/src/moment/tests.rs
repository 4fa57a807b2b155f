use proptest::prelude::*;

use super::*;

const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";
/// A Tuesday.
const NOW: &str = "2026-12-29T12:00:00Z";

fn ms(time: &str) -> u64 {
    DateTime::parse_from_rfc3339(time).unwrap().timestamp_millis().cast_unsigned()
}

fn clock(now: &str, zone: &str) -> Clock {
    Clock::fixed(ms(now), zone).unwrap()
}

#[track_caller]
fn accepts(clock: &Clock, expected: &str, texts: &[&str]) {
    for text in texts {
        let result = clock.parse_past(text).map(|(ms, warning)| (utc(ms), warning));
        assert_eq!(result, Ok((utc(ms(expected)), None)), "{text}");
    }
}

#[track_caller]
fn rejects(clock: &Clock, cause: &str, texts: &[&str]) {
    for text in texts {
        let result = clock.parse(text).map(utc);
        assert!(result.as_ref().is_err_and(|why| why.contains(cause)), "{text}: {result:?}");
    }
}

#[test]
fn utc_has_a_fixed_width_over_the_whole_range() {
    assert_eq!(utc(1), "1970-01-01T00:00:00.001Z");
    assert_eq!(utc(LATEST_MS), "9999-12-31T23:59:59.999Z");
    assert_eq!(utc(u64::MAX), utc(LATEST_MS));
}

#[test]
fn typed_times_and_ages_are_accepted() {
    let berlin = clock(NOW, BERLIN);
    for (expected, texts) in [
        (NOW, &["now", "0s", "13:00", "1 pm"][..]),
        ("2026-12-29T06:34:00Z", &["07:34", "7:34am", "today 07:34:00", "06:34 UTC", "07:34 CET"]),
        ("2026-12-29T11:55:00Z", &["5m", "5 minutes ago", "5min", "300 Seconds AGO", "5m ago"]),
        ("2026-12-29T11:00:00Z", &["an hour ago", "0.5h 30 mins", "12:00 PM", "\u{feff}1h\r\n"]),
        ("2026-12-22T12:00:00Z", &["1w", "a week ago", "6d24h", "7 days ago"]),
        ("2026-12-28T13:00:00Z", &["yesterday 14:00", "Yesterday at 2pm", "14:00 yesterday"]),
        ("2026-12-27T23:00:00Z", &["yesterday", "Dec 28", "28 December 2026", "Dec 28, 2026"]),
        ("2026-12-28T23:00:00Z", &["today", "12 AM"]),
        ("2026-12-29T06:34:00Z", &["1798526040", "@1798526040", "1798526040.000999"]),
        ("1970-01-01T00:00:17.5Z", &["@17.5"]),
    ] {
        accepts(&berlin, expected, texts);
    }
}

#[test]
fn the_output_of_other_programs_is_accepted() {
    let berlin = clock(NOW, BERLIN);
    let date = [
        "Wed Dec  9 19:34:56 CET 2026",
        "Wed Dec  9 07:34:56 PM CET 2026",
        "Wed 09 Dec 2026 07:34:56 PM CET",
        "Wed Dec  9 18:34:56 UTC 2026",
        "Wed Dec  9 06:34:56 PM UTC 2026",
        "Wed Dec  9 15:34:56 -03 2026",
        "Thu Dec 10 00:19:56 +0545 2026",
        "Wed, 09 Dec 2026 13:34:56 -0500",
        "Wed, 09 Dec 2026 18:34:56 GMT",
        "2026-12-09T19:34:56+01:00",
    ];
    let journald = ["Dec 09 19:34:56", "2026-12-09T19:34:56+0100", "Wed 2026-12-09 19:34:56 CET"];
    let go = [
        "2026-12-09 10:34:56 -0800 PST",
        "2026-12-09 18:34:56 +0000 UTC m=-0.5",
        "2026-12-09 15:34:56 -0300 -03",
        "2026/12/09 19:34:56",
    ];
    accepts(&berlin, "2026-12-09T18:34:56Z", &[&date[..], &journald, &go].concat());
    let precise = [
        "2026-12-09T19:34:56,123456789+01:00",
        "Dec 09 19:34:56.123456",
        "2026-12-09 19:34:56.123956789 +0100 CET m=+0.000012345",
        "2026/12/09 19:34:56.123456",
    ];
    accepts(&berlin, "2026-12-09T18:34:56.123Z", &precise);
    accepts(&clock(NOW, "AMT4"), "2026-12-29T11:34:00Z", &["07:34 AMT", "7:34 AM AMT"]);
}

#[test]
fn the_spellings_of_earlier_releases_keep_their_meaning() {
    let berlin = clock(NOW, BERLIN);
    let texts = [
        "2026-12-26T14:05:00Z",
        "2026-12-26 14:05 UTC",
        "2026-12-26 14:05utc",
        "2026-12-26t15:05+01",
        "2026-12-26 T 15:5 +01 00",
        "2026-12-26 13:05 \u{2212}01:00",
        "2026-12-26 15:05",
        "2026-12-26 15:04:60",
        "2d21h55m",
        "69.5H 1500000MS",
        &local(ms("2026-12-26T14:05:00Z")),
    ];
    accepts(&berlin, "2026-12-26T14:05:00Z", &texts);
    accepts(&berlin, "2026-06-30T22:00:00Z", &["2026-07-01", "2026-7-1", "2026-07-01T"]);
    accepts(&berlin, "1970-01-01T00:00:00Z", &["99999d"]);
}

#[test]
fn a_missing_day_or_year_comes_from_the_clock_in_the_zone() {
    let new_year = "2027-01-01T02:00:00Z";
    accepts(&clock(new_year, BERLIN), "2026-12-31T22:00:00Z", &["Dec 31 23:00", "yesterday 23:00"]);
    accepts(
        &clock(new_year, NEW_YORK),
        "2027-01-01T01:00:00Z",
        &["20:00", "01:00Z", "Jan 1 1:00Z"],
    );
    // The day of the clock change has 25 hours.
    let autumn = clock("2026-10-25T13:00:00Z", BERLIN);
    accepts(&autumn, "2026-10-24T12:00:00Z", &["yesterday 14:00", "25h"]);
}

#[test]
fn an_abbreviation_or_an_offset_selects_one_of_two_equal_hours() {
    let berlin = clock(NOW, BERLIN);
    accepts(&berlin, "2026-10-25T00:30:00Z", &["Oct 25 02:30 CEST", "2026-10-25 02:30 +02:00"]);
    accepts(&berlin, "2026-10-25T01:30:00Z", &["Sun Oct 25 02:30:00 CET 2026"]);
    accepts(&berlin, "2026-10-25T02:00:00Z", &["2026-10-25 03:00"]);
    accepts(&berlin, "2026-03-29T01:00:00Z", &["2026-03-29 03:00"]);
    accepts(&clock(NOW, NEW_YORK), "2026-11-01T05:30:00Z", &["Nov 1 1:30 AM EDT"]);
}

#[test]
fn a_rejection_names_the_cause() {
    let berlin = clock(NOW, BERLIN);
    for (cause, texts) in [
        ("add an offset, +02:00 or +01:00", &["2026-10-25 02:00", "Oct 25 02:59:59"][..]),
        ("skipped", &["2026-03-29 02:00", "2026/03/29 02:30:00 CET"]),
        ("zone CST is ambiguous", &["Mon Dec 28 07:34:00 CST 2026", "07:34 cst"]),
        ("at that time is CEST", &["2026-07-01 12:00 CET"]),
        ("order of day and month", &["01/02/2026", "1.2.2026 14:00", "01-02-26", "01/02"]),
        ("no fixed length", &["5M", "1 month ago", "1y 2d"]),
        ("revision", &["17", "2026", "1000000017", "1798526040000", "1798526040000000"]),
        ("is a Tuesday", &["Mon Dec 29 07:34:00 UTC 2026"]),
        ("does not exist", &["2026-02-30T00:00Z", "Feb 30"]),
        ("before 1970", &["1969-01-01T00:00Z"]),
        ("expected a time", &["", "ago", "@", "UTC", "monday", "24:00", "13:00 PM", "Dec 2026"]),
        ("expected a time", &["07:34 UTC+1", "2026-12-26-14", "yesterday Dec 28", "07:34 2025"]),
        ("expected a time", &["in 5 minutes", "now 5m", "1 2m", "Dec 28 07:34:00 host mmapd[1]:"]),
    ] {
        rejects(&berlin, cause, texts);
    }
}

#[test]
fn a_future_time_is_accepted_with_a_warning() {
    let berlin = clock(NOW, BERLIN);
    let warning = |text| berlin.parse_past(text).unwrap().1.expect(text);
    for text in ["tomorrow", "2027-01-01", "9999-01-01", "Dec 30 07:34:00", "Jan 2", "1898526040"] {
        assert!(warning(text).contains("in the future"), "{text}");
    }
    assert!(warning("13:01").contains("did you mean \"yesterday 13:01\""));
    assert_eq!(berlin.parse("2027-01-01"), Ok(ms("2026-12-31T23:00:00Z")));
    accepts(&berlin, "2026-12-29T12:00:01Z", &["13:00:01"]);
}

#[test]
fn a_server_accepts_only_what_needs_no_local_zone() {
    let server = Clock { now_ms: ms(NOW), zone: None };
    let texts = ["5 minutes ago", "1798545300", "11:55Z", "Tue Dec 29 11:55:00 UTC 2026"];
    accepts(&server, "2026-12-29T11:55:00Z", &texts);
    rejects(&server, "no zone", &["07:34", "yesterday", "2026-12-26 14:05", "Dec 28 07:34:00"]);
    rejects(&server, "ambiguous", &["2026-12-26 14:05 CET"]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_combination_of_fields_panics(
        text in "(Dec|Tue|yesterday|CET|PM|Z|T|w|m=|262142-12-31|[-+:/.,@ \u{2212}]|[0-9]{1,4}| ){0,12}"
    ) {
        let berlin = clock(NOW, BERLIN);
        if let Ok((ms, None)) = berlin.parse_past(&text) {
            prop_assert_eq!(berlin.parse(&utc(ms)), Ok(ms));
        }
    }
}
