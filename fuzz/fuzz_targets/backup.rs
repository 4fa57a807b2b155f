//! See `mmapd_fuzz::backup`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mmapd_fuzz::backup::run(data));
