//! The decisions of continuous backups.

#![forbid(unsafe_code)]

mod fault;
pub mod inventory;
pub mod layout;
pub mod retention;

pub use fault::Fault;
