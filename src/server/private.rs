//! Protects data from other users of this machine. Data directories are made private, and the
//! operator is warned about what cannot be.
//!
//! The files of the store are created private. But a data directory may exist already, with other
//! permissions. If it holds other things too, its permissions are left alone.

use std::ffi::OsString;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use settings::Config;

/// All permissions of other users.
const OTHERS: u32 = 0o077;
/// The sticky bit of directories that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// The path settings that name no secret. Any other path setting, also a new one, counts as secret.
const NOT_SECRET: [&str; 9] = [
    "storage.db",
    "storage.log",
    "log.audit",
    "backup.ca_bundle",
    "tls.cert",
    "tls.ca",
    "clients.cert",
    "clients.ca",
    // A directory whose permissions Kubernetes chooses.
    "auth.kubernetes_credentials",
];

/// Warns about token, secret and key files that other users can read. The suggested fix keeps them
/// readable for the node.
pub(super) fn warn_of_readable(config: &Config) {
    for (path, warning) in readable(config) {
        let path = path.display();
        tracing::warn!(%path, "{warning}");
    }
}

/// The secret files that other users can read, each with its warning.
fn readable(config: &Config) -> Vec<(PathBuf, String)> {
    let named = config.paths().into_iter().filter(|(key, _)| !NOT_SECRET.contains(key));
    let mut secrets: Vec<_> = named.map(|(_, path)| path.to_owned()).collect();
    if config.tls.managed {
        secrets.extend([config.tls.ca_key(), config.tls.next_key()]);
    }
    secrets.sort();
    secrets.dedup();
    secrets.into_iter().filter_map(|path| files::exposure(&path).map(|it| (path, it))).collect()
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
        || ["quarantine", "lost+found", "tls", "mmapd.toml", "member", "member.imported"]
            .iter()
            .any(|own| name == own)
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
            readable(config).into_iter().map(|(path, _)| path).collect()
        };
        assert!(readable(&config).is_empty());
        config.auth.tokens = file("tokens", 0o600);
        config.auth.peer_secret = file("secret", 0o640);
        config.tls.key = file("key", 0o604);
        config.tls.cert = file("cert", 0o644);
        // Our own group may read the secret.
        assert_eq!(named(&config), [config.tls.key.as_path()]);
        config.clients.key = config.tls.key.clone();
        config.backup.credentials = file("s3", 0o644);
        config.tls.managed = true;
        let ca_key = file("ca.key", 0o644);
        assert_eq!(named(&config), [ca_key, config.tls.key, config.backup.credentials]);
    }
}
