//! The messages of etcd's v3 API, in gRPC and in the JSON of its gateway.
//!
//! Each message is declared once. That declaration gives the struct, both encodings, and the
//! descriptor for reflection. Two bytes of input can decode to a struct of two hundred bytes, so
//! the decoders count the fields and stop at a limit.

mod authority;
pub mod bolt;
mod bolt_reader;
mod codec;
mod field;
mod message;
pub mod messages;
pub mod reflection;
pub mod snapshot;
pub mod wal;

pub use authority::AuthorityRepair;
pub use codec::Codec;
pub use message::{Malformed, Message, Schema};
