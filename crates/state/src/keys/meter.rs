//! Limits the cost of a read. A read over the limit is rejected, never truncated.

use crate::record::Record;
use store::StoreError;

/// Value bytes that cost as much as one more key.
const BYTES_OF_A_KEY: usize = 1024;

/// What a read has cost so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// Keys examined, weighted by value size.
    pub keys: u64,
    /// Approximate memory of the result.
    pub bytes: usize,
}

/// Why a read was aborted.
#[derive(Debug, thiserror::Error)]
pub enum Stopped {
    /// The [`Meter`] did not allow more.
    #[error("the read costs too much")]
    TooCostly,
    /// An error of the store, such as a corrupt page.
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
    /// `allows` is called whenever the cost grows.
    pub fn new(allows: &'a mut dyn FnMut(Cost) -> bool) -> Self {
        Self { cost: Cost::default(), allows }
    }

    /// Charges for an examined key.
    pub fn look(&mut self, record: &Record<'_>) -> Result<(), Stopped> {
        self.cost.keys += 1 + (record.value.len() / BYTES_OF_A_KEY) as u64;
        self.hold(0)
    }

    /// Charges for bytes of the result.
    pub fn hold(&mut self, bytes: usize) -> Result<(), Stopped> {
        self.cost.bytes += bytes;
        if (self.allows)(self.cost) { Ok(()) } else { Err(Stopped::TooCostly) }
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        self.cost.bytes -= bytes;
    }
}
