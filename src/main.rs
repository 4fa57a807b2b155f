//! The daemon. Everything is in the library; see `mmapd::cli`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use allocator as _;

fn main() -> ExitCode {
    store::share_c_arena();
    if cfg!(target_feature = "crt-static") {
        store::look_up_without_modules();
    }
    mmapd::cli::run(std::env::args_os().collect())
}
