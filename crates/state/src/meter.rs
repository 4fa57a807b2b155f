//! Limits what a read may cost. A read that costs more is refused, never cut off.

use super::record::Record;
use store::StoreError;

/// A record counts as one more key for each of so many bytes.
const BYTES_OF_A_KEY: usize = 1024;

/// What a read has cost so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The keys that it looked at. Those with long values count several times.
    pub keys: u64,
    /// Roughly the memory that its answer takes.
    pub bytes: usize,
}

/// Why a read has no answer.
#[derive(Debug, thiserror::Error)]
pub enum Stopped {
    /// The [`Meter`] did not allow more.
    #[error("the read costs too much")]
    TooCostly,
    /// An error of the store, such as a damaged page.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Adds up the cost of one or more reads.
pub struct Meter<'a> {
    cost: Cost,
    allows: &'a mut dyn FnMut(Cost) -> bool,
}

impl std::fmt::Debug for Meter<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.cost.fmt(f)
    }
}

impl<'a> Meter<'a> {
    /// `allows` is asked each time the cost grows.
    pub fn new(allows: &'a mut dyn FnMut(Cost) -> bool) -> Self {
        Self { cost: Cost::default(), allows }
    }

    /// Counts a key that was looked at.
    ///
    /// # Errors
    /// `TooCostly`.
    pub fn look(&mut self, record: &Record<'_>) -> Result<(), Stopped> {
        self.cost.keys += 1 + (record.value.len() / BYTES_OF_A_KEY) as u64;
        self.hold(0)
    }

    /// Counts bytes of the answer.
    ///
    /// # Errors
    /// `TooCostly`.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Stopped> {
        self.cost.bytes += bytes;
        if (self.allows)(self.cost) { Ok(()) } else { Err(Stopped::TooCostly) }
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.cost.bytes -= bytes;
    }
}
