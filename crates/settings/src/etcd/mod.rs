//! Translates etcd's flags, `ETCD_*` variables and config file into mmapd's settings.

mod flags;
mod input;
mod members;
mod translate;

pub use flags::table;
pub use input::Options;
pub(crate) use input::ignored_variables;
pub use members::{DataDir, InitialCluster};
