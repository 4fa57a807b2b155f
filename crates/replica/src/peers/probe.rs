//! Checks whether a process listens at a peer's address. This distinguishes a process that has
//! ended from a connection that merely broke.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use client::Names;
use reqwest::Url;
use tokio::net::TcpStream;

/// A machine without a listener refuses at once, so a short wait is enough.
const TIMEOUT: Duration = Duration::from_millis(200);

/// Whether the machine at `url` refuses the connection. A timeout does not count: a process that
/// hangs, or a broken network, may come back.
pub(super) async fn is_refused(url: &str) -> bool {
    let Ok(url) = Url::parse(url) else { return false };
    let (Some(host), Some(port)) = (url.host_str(), url.port_or_known_default()) else {
        return false;
    };
    let connecting = async {
        let found = Names::shared().addresses(host).await?;
        let addresses: Vec<_> = found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect();
        TcpStream::connect(&addresses[..]).await
    };
    match tokio::time::timeout(TIMEOUT, connecting).await {
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Ok(Ok(_)) | Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_closed_port_refuses() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        assert!(!is_refused(&url).await, "somebody listens, even if he never accepts");
        drop(listener);
        assert!(is_refused(&url).await);
        assert!(!is_refused("http://name.invalid:1").await, "an unknown name refuses nothing");
    }
}
