//! Random keys and pauses.

use std::time::Duration;

/// 64 random bits, from the standard library's seeds for hash maps.
fn random() -> u64 {
    use std::hash::BuildHasher;
    std::hash::RandomState::new().hash_one(0)
}

/// A unique idempotency key.
pub(super) fn random_key() -> String {
    format!("{:016x}{:016x}", random(), random())
}

/// Scales a pause by a random factor between 0.5 and 1.
pub(super) fn jittered(pause: Duration) -> Duration {
    let parts = u32::try_from(512 + random() % 513).unwrap_or(1024);
    pause.saturating_mul(parts) / 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_shortened_to_half_at_most() {
        let pause = Duration::from_secs(1);
        let all: Vec<Duration> = (0..64).map(|_| jittered(pause)).collect();
        assert!(all.iter().all(|it| (pause / 2..=pause).contains(it)));
        assert!(all.iter().any(|it| *it != all[0]));
    }
}
