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

/// Whether `host:port` names this machine. `:3001` does.
#[must_use]
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host.is_empty() || host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|it| it.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_loopback() {
        for address in [":1", "LOCALHOST:1", "127.0.0.1:1", "127.9.9.9:1", "[::1]:1"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["db1:1", "localhost.example:1", "127.example:1", "10.0.0.1:1", "[::2]:1"] {
            assert!(!is_loopback(address), "{address}");
        }
    }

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
