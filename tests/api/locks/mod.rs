//! Locks and the leases that hold them.

mod guards;
mod one_holder;
mod renewals;
