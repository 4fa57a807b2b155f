//! Random keys and pauses.

use std::time::{Duration, SystemTime};

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    bytes
}

#[expect(clippy::disallowed_methods, reason = "a client has no node clock")]
fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// A unique idempotency key: the time in seconds, then 96 random bits. Keys that begin with the time
/// are adjacent in the server's B-tree, so it writes fewer pages.
pub(super) fn idempotency_key() -> String {
    format!("{:08x}{}", unix_seconds(), hex::encode(random::<12>()))
}

/// Scales a pause by a random factor between 0.5 and 1.
pub(super) fn jittered(pause: Duration) -> Duration {
    let parts = 512 + u32::from_le_bytes(random()) % 513;
    pause.saturating_mul(parts) / 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_unique_and_begin_with_the_time() {
        let before = unix_seconds();
        let keys: std::collections::BTreeSet<String> =
            (0..100).map(|_| idempotency_key()).collect();
        assert_eq!(keys.len(), 100);
        for key in keys {
            assert!(
                (before..=unix_seconds()).contains(&u64::from_str_radix(&key[..8], 16).unwrap()),
                "{key}"
            );
        }
    }

    #[test]
    fn pauses_are_shortened_to_half_at_most() {
        let pause = Duration::from_secs(1);
        let all: Vec<Duration> = (0..64).map(|_| jittered(pause)).collect();
        assert!(all.iter().all(|it| (pause / 2..=pause).contains(it)));
        assert!(all.iter().any(|it| *it != all[0]));
    }
}
