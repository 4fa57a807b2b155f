//! Weighs the entries of `Accept` and `Accept-Encoding` (RFC 9110, 12.5).

use axum::http::{HeaderMap, HeaderName, header};

/// The weight of a type without `q`, in thousandths.
const FULL: u16 = 1000;

/// The media ranges that the client accepts, with their weights, in order.
fn ranges(headers: &HeaderMap) -> impl Iterator<Item = (&str, u16)> {
    weighted(headers, header::ACCEPT)
}

/// Whether the client names gzip as a coding that it accepts.
pub fn takes_gzip(headers: &HeaderMap) -> bool {
    let mut codings = weighted(headers, header::ACCEPT_ENCODING);
    codings.any(|(coding, weight)| coding.eq_ignore_ascii_case("gzip") && weight > 0)
}

fn weighted(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = (&str, u16)> {
    let accepted = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    accepted.flat_map(|accept| accept.split(',')).map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let kind = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| {
            let (name, weight) = part.split_once('=')?;
            name.trim().eq_ignore_ascii_case("q").then(|| thousandths(weight.trim()))
        });
        (kind, weight.unwrap_or(FULL))
    })
}

/// Parses a quality value: `0.5` is 500. An invalid one is ignored.
fn thousandths(weight: &str) -> u16 {
    let (whole, part) = weight.split_once('.').unwrap_or((weight, ""));
    if whole != "0" || part.len() > 3 {
        return FULL;
    }
    format!("{part:0<3}").parse().unwrap_or(FULL)
}

/// The place of a type in the list, and its weight; `None`: the client does not name it.
fn named(headers: &HeaderMap, kind: &str) -> Option<(usize, u16)> {
    let mut ranges = ranges(headers).enumerate();
    let (place, (_, weight)) = ranges.find(|(_, (range, _))| range.eq_ignore_ascii_case(kind))?;
    Some((place, weight))
}

/// The weight of a type, from the most specific matching range. 0 means not acceptable.
fn weight(headers: &HeaderMap, kind: &str) -> u16 {
    let kind = kind.split(';').next().unwrap_or_default().trim();
    let group = kind.split('/').next().unwrap_or_default();
    let of = |wanted: &dyn Fn(&str) -> bool| {
        ranges(headers).find(|(range, _)| wanted(range)).map(|(_, weight)| weight)
    };
    let is_group = |range: &str| {
        range.strip_suffix("/*").is_some_and(|range| range.eq_ignore_ascii_case(group))
    };
    of(&|range| range.eq_ignore_ascii_case(kind))
        .or_else(|| of(&is_group))
        .or_else(|| of(&|range| range == "*/*"))
        .unwrap_or_default()
}

/// Whether the client accepts this type and no other.
pub fn is_only(headers: &HeaderMap, kind: &str) -> bool {
    let mut ranges = ranges(headers);
    ranges.next().is_some_and(|(range, _)| range.eq_ignore_ascii_case(kind))
        && ranges.next().is_none()
}

/// Whether the client explicitly names `special` and prefers it to `usual`. On a tie `special`
/// wins, unless `usual` is listed first.
pub fn prefers(headers: &HeaderMap, special: &str, usual: &str) -> bool {
    let Some((place, liked)) = named(headers, special).filter(|(_, weight)| *weight > 0) else {
        return false;
    };
    let other = weight(headers, usual);
    let is_first = || named(headers, usual).is_none_or(|(before, _)| place <= before);
    liked > other || (liked == other && is_first())
}

/// Whether the client wants JSON around a value of type `stored`.
#[inline]
pub fn wants_envelope(headers: &HeaderMap, stored: &str) -> bool {
    // Most clients that name JSON beside other types mean the envelope, wherever they name it.
    named(headers, "application/json")
        .is_some_and(|(_, liked)| liked > 0 && liked >= weight(headers, stored))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept(text: &str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT, text.parse().expect("a value"))])
    }

    #[test]
    fn an_envelope_is_for_those_who_like_json_best() {
        for (text, want) in [
            ("application/json", true),
            ("Application/JSON", true),
            ("application/json; charset=utf-8", true),
            ("application/json, text/plain, */*", true),
            ("text/plain, application/json", true),
            ("application/json;q=0.9, */*;q=0.1", true),
            ("application/json;q=0", false),
            ("application/json;q=0.000, */*", false),
            ("application/json;q=0.5, text/plain", false),
            ("application/json; Q=0.5, text/*;q=0.7", false),
            ("text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8", false),
            ("*/*", false),
            ("application/*", false),
            ("", false),
        ] {
            assert_eq!(wants_envelope(&accept(text), "text/plain; charset=utf-8"), want, "{text}");
        }
        assert!(!wants_envelope(&HeaderMap::new(), "text/plain"));
    }

    #[test]
    fn lines_are_for_those_who_like_them_best() {
        for (text, want) in [
            ("application/x-ndjson", true),
            ("application/X-NDJSON", true),
            ("application/x-ndjson;q=1, application/json;q=0.5", true),
            ("application/json;q=0.5, application/x-ndjson", true),
            ("text/html, application/x-ndjson", true),
            ("application/x-ndjson, */*", true),
            ("application/x-ndjson;q=0.1, application/json", false),
            ("application/x-ndjson;q=0, */*", false),
            ("application/json, application/x-ndjson", false),
            ("application/json", false),
            ("*/*", false),
        ] {
            let prefers = prefers(&accept(text), "application/x-ndjson", "application/json");
            assert_eq!(prefers, want, "{text}");
        }
    }
}
