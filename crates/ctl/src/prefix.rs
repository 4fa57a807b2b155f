//! An optional prefix, which may be an argument, the value of `--prefix`, or, as with `etcdctl`, an
//! argument followed by `--prefix`.

use std::ffi::{OsStr, OsString};

use clap::Args;

use super::Failure;

#[derive(Args, Debug)]
#[group(skip)]
pub(super) struct Prefix {
    /// Only keys with this prefix [default: all readable keys].
    prefix: Option<OsString>,
    /// The same as the argument.
    #[arg(long = "prefix", value_name = "PREFIX", num_args = 0..=1)]
    #[expect(clippy::option_option, reason = "the option, and its value")]
    prefix_option: Option<Option<OsString>>,
}

impl Prefix {
    pub(super) fn of(prefix: &OsStr) -> Self {
        Self { prefix: Some(prefix.to_owned()), prefix_option: None }
    }

    pub(super) fn get(&self) -> Result<Option<&OsStr>, Failure> {
        match (&self.prefix, &self.prefix_option) {
            (Some(_), Some(Some(_))) => Err(Failure::usage("give the prefix only once")),
            (None, Some(None)) => Err(Failure::usage("--prefix requires a value")),
            (Some(prefix), _) | (None, Some(Some(prefix))) => Ok(Some(prefix)),
            (None, None) => Ok(None),
        }
    }
}
