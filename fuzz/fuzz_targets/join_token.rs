//! Any text is either rejected, or is a join token that survives its encoding.

#![no_main]

use api::enrollment::JoinToken;

libfuzzer_sys::fuzz_target!(|text: &str| {
    if let Some(token) = JoinToken::parse(text) {
        assert!(JoinToken::occurs_in(text));
        assert_eq!(JoinToken::parse(&token.encode()), Some(token));
    }
});
