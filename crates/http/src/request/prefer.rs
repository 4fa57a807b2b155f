//! The `Prefer` header (RFC 7240).

use std::time::Duration;

use axum::http::HeaderMap;

/// `wait` of the first `Prefer` that has one. An invalid one is ignored.
pub fn preferred_wait(headers: &HeaderMap) -> Option<Duration> {
    let lists = headers.get_all("prefer").iter().filter_map(|list| list.to_str().ok());
    let mut preferences = lists.flat_map(|list| list.split(',')).filter_map(|preference| {
        let (name, value) = preference.split(';').next()?.split_once('=')?;
        name.trim().eq_ignore_ascii_case("wait").then_some(value.trim())
    });
    let value = preferences.next()?;
    let quoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let digits = quoted.unwrap_or(value);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(Duration::from_secs(digits.parse().unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn wait_is_parsed_as_in_rfc_7240() {
        let read = |lists: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for list in lists {
                headers.append("prefer", HeaderValue::from_static(list));
            }
            preferred_wait(&headers).map(|wait| wait.as_secs())
        };
        assert_eq!(read(&["wait=30"]), Some(30));
        assert_eq!(read(&["respond-async, Wait = \"7\"; x=1"]), Some(7));
        assert_eq!(read(&["respond-async", "wait=1, wait=2"]), Some(1), "the first counts");
        assert_eq!(read(&["wait=99999999999999999999999"]), Some(u64::MAX));
        for none in ["wait", "wait=", "wait=-1", "wait=1.5", "wait=x", "waits=1", ""] {
            assert_eq!(read(&[none]), None, "{none}");
        }
    }
}
