//! Bootstrap and membership changes. `enrollment` has those of `mmapd init` and `mmapd join`.

mod addresses;
pub(crate) mod automatic;
mod bootstrap;
mod changes;
mod copies;
mod pods;
mod witness;
