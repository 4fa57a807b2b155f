//! The default number of worker threads.

/// Each thread has a heap that retains memory. A pod without a CPU limit sees all of the machine's
/// CPUs, so only its memory limit shows its size.
const MEMORY_PER_WORKER: u64 = 128 << 20;

/// The number for a process with this `limits.memory`.
pub(super) fn within(memory: u64) -> usize {
    // This respects a cgroup's CPU limit.
    count(std::thread::available_parallelism().map_or(2, usize::from), memory)
}

fn count(cpus: usize, memory: u64) -> usize {
    cpus.min(usize::try_from(memory / MEMORY_PER_WORKER).unwrap_or(usize::MAX).max(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_pod_on_a_large_machine_gets_few_workers() {
        for (cpus, mebibytes, workers) in
            [(96, 1365, 10), (96, 128, 2), (96, 64 << 10, 96), (1, 1365, 1)]
        {
            assert_eq!(count(cpus, mebibytes << 20), workers);
        }
    }
}
