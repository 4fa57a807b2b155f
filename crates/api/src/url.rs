//! Normalizes user-supplied node URLs.

/// Expands an address to a full URL with the default `scheme`: `localhost:3001` becomes
/// `http://localhost:3001`, and `:3001` means the loopback address. Text without a scheme or a port
/// is not expanded.
#[must_use]
pub fn node_url(text: &str, scheme: &str) -> String {
    let text = text.trim().trim_end_matches('/');
    if let Some((given, rest)) = text.split_once("://") {
        return format!("{}://{rest}", given.to_ascii_lowercase());
    }
    let port = text.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
    match port {
        Some(("", Ok(port))) => format!("{scheme}://127.0.0.1:{port}"),
        Some((_, Ok(_))) => format!("{scheme}://{text}"),
        Some((_, Err(_))) | None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_with_a_port_is_enough() {
        for (text, want) in [
            ("http://a:1/", "http://a:1"),
            (" HTTP://a:1", "http://a:1"),
            ("localhost:3001", "https://localhost:3001"),
            ("[::1]:3001", "https://[::1]:3001"),
            (":3001", "https://127.0.0.1:3001"),
            ("http://a:1/kv/", "http://a:1/kv"),
            ("localhost", "localhost"),
            ("a:b", "a:b"),
            ("", ""),
        ] {
            assert_eq!(node_url(text, "https"), want, "{text}");
        }
    }
}
