//! Parses listen addresses. An absent optional address is written as an empty string.

use std::net::SocketAddr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};

/// The example port in error messages.
const PORT: u16 = 3001;

pub(super) fn serialize<S: Serializer>(
    address: &Option<SocketAddr>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match address {
        Some(address) => serializer.collect_str(address),
        None => serializer.serialize_str(""),
    }
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    let text = String::deserialize(deserializer)?;
    if text.trim().is_empty() { Ok(None) } else { parse(&text).map(Some).map_err(D::Error::custom) }
}

/// Parses a required address.
pub(super) fn required<'de, D: Deserializer<'de>>(input: D) -> Result<SocketAddr, D::Error> {
    parse(&String::deserialize(input)?).map_err(D::Error::custom)
}

/// A name such as `localhost`, or a port alone, could mean several addresses.
fn parse(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    text.parse().map_err(|_| {
        let port = text.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(PORT);
        format!(
            "{text:?} is not an IP address with a port; write 127.0.0.1:{port} for loopback \
             only, or 0.0.0.0:{port} for all interfaces"
        )
    })
}
