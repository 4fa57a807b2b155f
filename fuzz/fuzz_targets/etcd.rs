//! See `mmapd_fuzz::etcd`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| mmapd_fuzz::etcd::run(data));
