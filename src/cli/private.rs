//! Protects data from other users of this machine. Data directories are made private, and the
//! operator is warned about what cannot be.
//!
//! The files of the store are created private. But a data directory may exist already, with other
//! permissions. If it holds other things too, its permissions are left alone.

use std::ffi::OsString;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use crate::config::Config;

/// All permissions of other users.
const OTHERS: u32 = 0o077;
/// The permissions of other users to read.
const READABLE_BY_ALL: u32 = 0o004;
const READABLE_BY_GROUP: u32 = 0o040;
/// The sticky bit of directories that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Warns about world-readable token, secret and key files. The suggested fix keeps them readable
/// for the node.
pub(super) fn warn_of_readable(config: &Config) {
    for (path, remedy) in readable(config) {
        let path = path.display();
        tracing::warn!(%path, "other users on this machine can read this file; {remedy}");
    }
}

/// The world-readable files, each with the command that fixes it.
fn readable(config: &Config) -> Vec<(&Path, String)> {
    let secret = [&config.auth.tokens, &config.auth.peer_secret, &config.tls.key];
    let named = secret.into_iter().filter(|path| !path.as_os_str().is_empty());
    let open = named.filter_map(|path| {
        let meta = fs::metadata(path).ok()?;
        Some((path.as_path(), Reader::current().remedy(path, &meta)?))
    });
    open.collect()
}

/// The user and the groups of this process.
struct Reader {
    user: u32,
    groups: Vec<u32>,
}

impl Reader {
    fn current() -> Self {
        let others = rustix::process::getgroups().unwrap_or_default();
        let groups = std::iter::once(rustix::process::getegid()).chain(others);
        Self {
            user: rustix::process::geteuid().as_raw(),
            groups: groups.map(|group| group.as_raw()).collect(),
        }
    }

    /// The command that makes a file private but keeps it readable for this process, if one is
    /// needed.
    fn remedy(&self, path: &Path, file: &Metadata) -> Option<String> {
        let path = shell_word(path);
        // An operator who starts the node as root may have assigned the file to the service's
        // group.
        let is_shared = self.user == 0 || self.groups.contains(&file.gid());
        let others = if is_shared { READABLE_BY_ALL } else { READABLE_BY_ALL | READABLE_BY_GROUP };
        if file.mode() & others == 0 {
            return None;
        }
        if self.user == 0 {
            return Some(format!("chmod o= {path}"));
        }
        if file.uid() == self.user {
            return Some(format!("chmod 600 {path}"));
        }
        let chgrp = match self.groups.first() {
            Some(group) if !is_shared => format!("chgrp {group} {path} && "),
            Some(_) | None => String::new(),
        };
        Some(format!("{chgrp}chmod 640 {path}"))
    }
}

/// The path as one word for a shell.
pub(super) fn shell_word(path: &Path) -> String {
    let path = path.to_string_lossy();
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    if path.chars().all(is_plain) {
        path.into()
    } else {
        format!("'{}'", path.replace('\'', r"'\''"))
    }
}

/// Makes the data directories private, or warns if that is not possible.
pub(super) fn close_folders(config: &Config) {
    let storage = &config.storage;
    let db = storage.db.file_name().unwrap_or_default().to_owned();
    let above = storage.db.parent().unwrap_or(Path::new(""));
    let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
    let log = storage.log.file_name().unwrap_or_default().to_owned();
    close(&storage.log, |_| true);
    close(above, |name| is_ours(name, &db, &log));
}

/// Whether this is the database, a file beside it, or the log. A volume has `lost+found` at its
/// top.
fn is_ours(name: &OsString, db: &OsString, log: &OsString) -> bool {
    let begins = name.to_string_lossy().starts_with(&*db.to_string_lossy());
    begins
        || name == log
        || ["quarantine", "lost+found", "tls", "mmapd.toml"].iter().any(|own| name == own)
}

fn close(folder: &Path, is_ours: impl Fn(&OsString) -> bool) {
    let closed = match fs::metadata(folder) {
        Ok(meta) if meta.mode() & OTHERS != 0 => close_open(folder, &meta, is_ours),
        // The directory is private, or does not exist yet and will be created private.
        Ok(_) | Err(_) => return,
    };
    let path = folder.display();
    match closed {
        Ok(()) => {
            tracing::info!(%path, "the data directory was accessible to other users; changed its mode to 0700")
        }
        Err(why) => tracing::warn!(
            %path,
            why,
            "the data directory is accessible to other users; set its mode to 0700 unless \
             that is intended"
        ),
    }
}

fn close_open(
    folder: &Path,
    meta: &Metadata,
    is_ours: impl Fn(&OsString) -> bool,
) -> Result<(), String> {
    if meta.uid() != rustix::process::geteuid().as_raw() {
        return Err("another user owns it".into());
    }
    let text = |error: io::Error| error.to_string();
    if meta.mode() & STICKY != 0 {
        return Err("it is a shared directory".into());
    }
    for entry in fs::read_dir(folder).map_err(text)? {
        let name = entry.map_err(text)?.file_name();
        if !is_ours(&name) {
            return Err(format!("it also holds {}", name.display()));
        }
    }
    fs::set_permissions(folder, Permissions::from_mode(0o700)).map_err(text)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it is there").mode() & 0o7777
    }

    fn open(path: &Path, mode: u32) {
        fs::create_dir_all(path).expect("a folder");
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
    }

    #[test]
    fn folders_of_data_are_closed_and_others_are_not() {
        let dir = tempfile::tempdir().expect("a folder");
        let data = dir.path().join("data");
        let mut config = Config::default();
        config.storage.db = data.join("db.mmapd");
        config.storage.log = data.join("log");
        // The directories do not exist yet.
        close_folders(&config);
        open(&data, 0o755);
        open(&config.storage.log, 0o750);
        fs::write(&config.storage.db, "").expect("a file");
        fs::write(data.join("db.mmapd.compacting"), "").expect("a file");
        close_folders(&config);
        assert_eq!((mode(&data), mode(&config.storage.log)), (0o700, 0o700));
        // The directory holds other things, or is shared by all users.
        open(&data, 0o755);
        fs::write(data.join("node.toml"), "").expect("a file");
        close_folders(&config);
        assert_eq!(mode(&data), 0o755);
        fs::remove_file(data.join("node.toml")).expect("a file");
        open(&data, 0o1777);
        close_folders(&config);
        assert_eq!(mode(&data), 0o1777);
    }

    #[test]
    fn files_that_others_can_read_are_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let file = |name: &str, mode: u32| {
            let path = dir.path().join(name);
            fs::write(&path, "").expect("a file");
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("it is ours");
            path
        };
        let mut config = Config::default();
        let named = |config: &Config| -> Vec<PathBuf> {
            readable(config).into_iter().map(|(path, _)| path.to_owned()).collect()
        };
        assert!(readable(&config).is_empty());
        config.auth.tokens = file("tokens", 0o600);
        config.auth.peer_secret = file("secret", 0o640);
        config.tls.key = file("key", 0o604);
        config.tls.cert = file("cert", 0o644);
        // Our own group may read the secret.
        assert_eq!(named(&config), [config.tls.key]);
    }

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        assert_eq!(shell_word(Path::new("/etc/mmapd/key.pem")), "/etc/mmapd/key.pem");
        assert_eq!(shell_word(Path::new("a b;'c'")), r"'a b;'\''c'\'''");
    }

    #[test]
    fn whoever_makes_a_file_private_as_told_leaves_it_readable_for_this_process() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("secret");
        fs::write(&path, "").expect("a file");
        let (owner, group) = (fs::metadata(&path).expect("a file").uid(), 7);
        // What the commands in a remedy make of the file.
        let follow = |reader: &Reader, remedy: &str, meta: (u32, u32), mode: u32| {
            let given = remedy.rsplit("chmod ").next().and_then(|rest| rest.split(' ').next());
            let mode = match given.expect("a mode") {
                "o=" => mode & !0o007,
                octal => u32::from_str_radix(octal, 8).expect("octal"),
            };
            let group = if remedy.contains("chgrp") { reader.groups[0] } else { meta.1 };
            let is_readable = reader.user == 0
                || reader.user == meta.0 && mode & 0o400 != 0
                || reader.groups.contains(&group) && mode & 0o040 != 0;
            (is_readable, mode & 0o004 == 0)
        };
        let own = fs::metadata(&path).expect("a file").gid();
        for (mode, groups, is_private) in [
            (0o640, vec![own], true),
            (0o640, vec![group], false),
            (0o644, vec![own], false),
            (0o644, vec![group], false),
            (0o604, vec![group, own], false),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("it is ours");
            let meta = fs::metadata(&path).expect("a file");
            for user in [owner, owner + 1, 0] {
                let is_private = is_private || user == 0 && mode == 0o640;
                let reader = Reader { user, groups: groups.clone() };
                let remedy = reader.remedy(&path, &meta);
                assert_eq!(remedy.is_none(), is_private, "{mode:o} {groups:?}: {remedy:?}");
                let Some(remedy) = remedy else { continue };
                let followed = follow(&reader, &remedy, (meta.uid(), meta.gid()), mode);
                assert_eq!(followed, (true, true), "{mode:o} {user} {groups:?}: {remedy}");
            }
        }
    }
}
