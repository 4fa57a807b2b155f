//! See `mmapd_fuzz::migration`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mmapd_fuzz::migration::run(data));
