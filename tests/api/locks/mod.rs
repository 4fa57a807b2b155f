//! Locks and the leases that hold them.

mod any;
mod guards;
mod one_holder;
mod renewals;
