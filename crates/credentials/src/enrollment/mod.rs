//! Join tokens.

mod creator;

pub use creator::Creator;
