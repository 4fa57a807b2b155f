//! Makes mimalloc the global allocator of each binary that links this crate.
//!
//! The allocation functions are compiled in the crate that declares the allocator, and the server's
//! own package is optimised for size. No library may link this crate: it would impose the allocator on
//! programs that use that library.

/// A request makes about fifty small allocations on one thread and frees them on another, which
/// this allocator does quickly.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
