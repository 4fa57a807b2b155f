//! The file of the audit log. It may be renamed at any time, as log rotation does: the next line
//! goes to a new file.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, OFlags, access};
use rustix::io::Errno;

use crate::exit::{Exit, Fatal};
use settings::Config;
use store::disk::{give_to_folder, parent};
use telemetry::logs::Audit;

/// Opens the audit log, if one is configured, and starts its writer.
pub(super) fn start(config: &Config, audit: &Audit) -> Result<(), Fatal> {
    let path = &config.log.audit;
    if path.as_os_str().is_empty() {
        return Ok(());
    }
    let mut file = AuditFile::open(path).map_err(|error| cannot_open(path, &error))?;
    audit
        .start(move |lines| file.write(lines))
        .map_err(|error| Fatal::failure(format!("threads cannot be started: {error}")))
}

/// Checks that the audit log could be opened, without making the file.
pub(super) fn check(config: &Config) -> Result<(), Fatal> {
    let path = &config.log.audit;
    if path.as_os_str().is_empty() {
        return Ok(());
    }
    let opened = match options().open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            access(parent(path), Access::WRITE_OK | Access::EXEC_OK).map_err(io::Error::from)
        }
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => Ok(()),
        opened => opened.map(drop),
    };
    opened.map_err(|error| cannot_open(path, &error))
}

fn cannot_open(path: &Path, error: &io::Error) -> Fatal {
    let path = path.display();
    let message = format!("log.audit: {path} cannot be opened: {error}; correct the path");
    Fatal { exit: Exit::Config, message }
}

struct AuditFile {
    path: PathBuf,
    /// `None`: the path is a pipe that no program has opened to read.
    file: Option<File>,
    /// How many bytes of the current lines the file has.
    written: usize,
}

/// Opens or creates the file. Only its owner can read a new one.
fn open(path: &Path) -> io::Result<File> {
    let is_new = !path.exists();
    let file = options().create(true).mode(0o600).open(path)?;
    if is_new {
        give_to_folder(path);
    }
    Ok(file)
}

/// A write to a full pipe fails instead of waiting.
fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.append(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    options
}

fn identity(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

impl AuditFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = match open(path) {
            Ok(file) => Some(file),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NXIO) => None,
            Err(error) => return Err(error),
        };
        Ok(Self { path: path.to_owned(), file, written: 0 })
    }

    /// Writes the rest of these lines. After an error it is called with the same lines again.
    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        if !self.is_at_path()? {
            let file = open(&self.path)?;
            self.file = Some(file);
            // The new file begins with a whole line.
            let before = lines.get(..self.written).unwrap_or_default();
            self.written = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        }
        let Some(file) = &mut self.file else { return Err(ErrorKind::NotFound.into()) };
        while let Some(rest) = lines.get(self.written..).filter(|rest| !rest.is_empty()) {
            match file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => self.written += written,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.written = 0;
        Ok(())
    }

    /// Whether the path still names the open file.
    fn is_at_path(&self) -> io::Result<bool> {
        let Some(file) = &self.file else { return Ok(false) };
        match std::fs::metadata(&self.path) {
            Ok(found) => Ok(identity(&found) == identity(&file.metadata()?)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_new_file_begins_with_a_whole_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("audit");
        let mut file = AuditFile::open(&path).expect("a file");
        file.write(b"one\n").expect("room");
        // The disk was full after a part of the second line.
        file.written = 6;
        fs::rename(&path, dir.path().join("old")).expect("a file");
        file.write(b"two\nthree\n").expect("room");
        assert_eq!(fs::read(&path).expect("a file"), b"three\n");
        fs::rename(&path, dir.path().join("older")).expect("a file");
        file.write(b"").expect("a new file");
        assert_eq!(fs::read(&path).expect("a file"), b"");
    }
}
