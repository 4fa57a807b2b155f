//! Credentials in files, which are read again when they change.
//!
//! Contents are compared rather than timestamps, which a copy or a swapped symlink may preserve. A
//! missing or invalid file is usually being replaced, so the last valid contents stay in use.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::error::Error;
use super::task::locked;

/// The shortest time between two reads, unless a node rejects the credentials.
const INTERVAL: Duration = Duration::from_secs(1);

/// Gets the contents of each file.
type Parse<T> = fn(&[Vec<u8>]) -> Result<T, Error>;

/// A value that is parsed from one or more files.
pub(super) struct Reloaded<T> {
    /// Empty if a file cannot be read twice, as with a pipe.
    paths: Vec<PathBuf>,
    parse: Parse<T>,
    loaded: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    value: Arc<T>,
    contents: Vec<Vec<u8>>,
    checked_at: Instant,
    changed_at: Instant,
    has_warned: bool,
}

/// Leaves out the contents, which are secret.
impl<T> fmt::Debug for Reloaded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.paths.fmt(f)
    }
}

fn invalid(paths: &[impl AsRef<Path>], why: impl fmt::Display) -> Error {
    let names: Vec<_> = paths.iter().map(|path| path.as_ref().to_string_lossy()).collect();
    Error::Invalid(format!("{}: {why}", names.join(" and ")))
}

fn read(paths: &[impl AsRef<Path>]) -> Result<Vec<Vec<u8>>, Error> {
    let read_one = |path| match std::fs::read(path) {
        Ok(contents) if contents.is_empty() => Err(invalid(&[path], "the file is empty")),
        result => result.map_err(|error| invalid(&[path], error)),
    };
    paths.iter().map(read_one).collect()
}

impl<T> Reloaded<T> {
    pub(super) fn open(paths: &[&Path], parse: Parse<T>) -> Result<Arc<Self>, Error> {
        let contents = read(paths)?;
        let value = Arc::new(parse(&contents).map_err(|error| invalid(paths, error))?);
        let now = Instant::now();
        let loaded =
            Loaded { value, contents, checked_at: now, changed_at: now, has_warned: false };
        // The process may change its working directory.
        let regular = |path| std::path::absolute(path).ok().filter(|path| path.is_file());
        let paths = paths.iter().map(regular).collect::<Option<_>>().unwrap_or_default();
        Ok(Arc::new(Self { paths, parse, loaded: Mutex::new(loaded) }))
    }

    pub(super) fn get(&self) -> Arc<T> {
        let mut loaded = locked(&self.loaded);
        if loaded.checked_at.elapsed() >= INTERVAL {
            self.check(&mut loaded);
        }
        Arc::clone(&loaded.value)
    }

    /// Reads the files now, and returns whether the value has changed after `time`.
    pub(super) fn changed_since(&self, time: Instant) -> bool {
        let mut loaded = locked(&self.loaded);
        self.check(&mut loaded);
        loaded.changed_at > time
    }

    fn check(&self, loaded: &mut Loaded<T>) {
        loaded.checked_at = Instant::now();
        let result = self.reload(loaded);
        if let Err(error) = &result
            && !loaded.has_warned
        {
            log::warn!("keeping the previous credentials: {error}");
        }
        loaded.has_warned = result.is_err();
    }

    fn reload(&self, loaded: &mut Loaded<T>) -> Result<(), Error> {
        let contents = read(&self.paths)?;
        if !self.paths.is_empty() && contents != loaded.contents {
            let value = (self.parse)(&contents).map_err(|error| invalid(&self.paths, error))?;
            loaded.value = Arc::new(value);
            loaded.contents = contents;
            loaded.changed_at = Instant::now();
        }
        Ok(())
    }
}
