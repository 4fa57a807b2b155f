//! See `mmapd_fuzz::exported`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mmapd_fuzz::exported::run(data));
