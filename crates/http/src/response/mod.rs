//! Response bodies that need more than serialization: long values, and streams for browsers.

pub mod event_source;
pub mod pieces;
pub mod value;
