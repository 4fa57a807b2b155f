//! Calls that configure the allocator and the C library. The only other `unsafe` code in the
//! workspace is in `disk/map.rs`.

#![expect(unsafe_code, reason = "these C functions have no safe wrappers")]

/// Keeps the C library from reserving 64 MiB of address space for each thread. The program has an
/// allocator of its own, and the C library allocates no more than a few bytes a thread. Where the
/// address space is limited, the maps need it. Call this before the first thread starts.
pub fn share_c_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: `mallopt` takes plain numbers and touches only settings of the C library, which no
    // other thread reads yet.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1)
    };
}

/// Lets mimalloc give the free memory of this thread back to the system. It is inlined, so that only
/// a program that calls it has to link mimalloc.
#[inline]
pub fn trim_heap() {
    unsafe extern "C" {
        fn mi_collect(force: bool);
    }
    // SAFETY: this is the signature in `mimalloc.h`. Any thread may call the function at any time,
    // and it frees no block that is in use.
    unsafe { mi_collect(true) }
}

/// For a program that contains the C library: hosts are looked up in `/etc/hosts` and DNS alone, and
/// users in `/etc/passwd`. For anything else that `/etc/nsswitch.conf` names, the C library loads a
/// module of the system, which loads the system's C library beside this one. If they differ in their
/// version, the program crashes. Call this before the first thread starts.
pub fn look_up_without_modules() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    for (database, services) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        unsafe extern "C" {
            fn __nss_configure_lookup(
                database: *const libc::c_char,
                services: *const libc::c_char,
            ) -> libc::c_int;
        }
        // SAFETY: both are strings that live for ever, and no other thread looks anything up yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
