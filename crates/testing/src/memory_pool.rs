//! Reuses the memory of simulated files. A crash test opens many thousands of small disks, and would
//! spend most of its time in `mmap`, page faults and `munmap`.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use store::disk::map::Memory;

/// Maps per thread. Reuse would hide a use after free from Miri and from the fuzzer.
const CAPACITY: usize = if cfg!(any(miri, fuzzing)) { 0 } else { 32 };
/// A map with more written bytes is not reused.
const WRITTEN_MAX: u64 = 2 << 20;
static ZEROS: [u8; 4096] = [0; 4096];

struct Released {
    memory: Arc<Memory>,
    /// All bytes from this offset on are zero.
    written: u64,
}

thread_local! {
    static POOL: RefCell<VecDeque<Released>> = RefCell::default();
}

/// Returns `len` bytes of unshared memory that has `content`, followed by zeros.
pub(crate) fn acquire(len: u64, content: &[u8]) -> io::Result<Arc<Memory>> {
    let reused = POOL.with_borrow_mut(|pool| {
        let index = pool.iter_mut().rposition(|it| {
            it.memory.reserved() as u64 == len && Arc::get_mut(&mut it.memory).is_some()
        })?;
        pool.remove(index)
    });
    let Released { memory, written } = match reused {
        Some(released) => released,
        None => Released { memory: Arc::new(Memory::anonymous(len)?), written: 0 },
    };
    memory.store(0, content);
    let end = usize::try_from(written.min(len)).expect("small");
    for offset in (content.len()..end).step_by(ZEROS.len()) {
        memory.store(offset as u64, &ZEROS[..ZEROS.len().min(end - offset)]);
    }
    Ok(memory)
}

/// Offers memory that nobody writes any more. It is reused once its last reader has dropped it.
pub(crate) fn release(memory: Arc<Memory>, written: u64) {
    if written <= WRITTEN_MAX {
        POOL.with_borrow_mut(|pool| {
            pool.push_back(Released { memory, written });
            if pool.len() > CAPACITY {
                pool.pop_front();
            }
        });
    }
}
