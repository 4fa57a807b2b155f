//! Watches on clusters whose nodes lag and fail.

mod delivery;
mod resuming;
