//! The files of the dashboard. `build.rs` bundles them from `page/`, and the service serves them.

/// A file that browsers load.
#[derive(Debug)]
pub struct File {
    /// Its name below `/ui/`. The page itself is `index.html`.
    pub name: &'static str,
    /// Its content.
    pub plain: &'static [u8],
    /// Its content in gzip, if it is long enough to gain by that.
    pub gzip: Option<&'static [u8]>,
}

/// All files.
pub static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
