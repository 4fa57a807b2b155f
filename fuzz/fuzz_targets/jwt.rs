//! Any text as an issuer's keys, as a JWT, and as its header and claims on one line each.

#![no_main]

use credentials::auth::jwt::{Jwt, JwtError, is_jwt, parse_keys};
use testing::jwt::base64url;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Ok(keys) = parse_keys(text) {
        assert!(!keys.is_empty() && keys.is_sorted());
    }
    let encoded = text.split('\n').map(base64url).collect::<Vec<_>>().join(".");
    for token in [text, &encoded] {
        assert!(!is_jwt(token) || token.starts_with('e'));
        if Jwt::parse(token, 1_000_000).is_ok() {
            assert_eq!(Jwt::parse(token, u64::MAX).err(), Some(JwtError::Expired));
        }
    }
});
