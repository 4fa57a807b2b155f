//! Translates etcd's flags, `ETCD_*` variables and config file into mmapd's settings.

pub(crate) mod flags;
mod input;
mod members;
mod translate;

pub use flags::help_sections;
pub use input::{Options, unquoted};
pub use members::{DataDir, InitialCluster};
