//! Imports a data directory that `etcdutl snapshot restore` has created, when `mmapd etcd` first
//! starts on it. A directory that etcd has used is never imported: its database may lack writes.
//!
//! `member` is renamed to `member.importing` first, and to `member.imported` last. So a start after
//! an interruption knows whose files it finds, and continues.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::restore::from_etcd;
use super::restore_etcd::Import;
use crate::exit::{Exit, Fatal};
use crate::server::etcd_member::keep_etcd_out;
use etcd_proto::wal::{RESTORED_MAX, RestoredCluster};
use replica::node::offline::restore::resume;
use settings::etcd::DataDir;
use settings::{Config, Peer};

const IMPORTING: &str = "member.importing";
const IMPORTED: &str = "member.imported";

/// etcd's restored files.
pub(crate) struct RestoredDir {
    dir: DataDir,
    /// `member`, or `member.importing`.
    source: PathBuf,
    pub(crate) cluster: RestoredCluster,
    /// etcd's database, locked as etcd locks it.
    _lock: File,
}

impl RestoredDir {
    /// Changes nothing. Fails if the directory has other data of etcd.
    pub(crate) fn find(dir: &DataDir) -> Result<Option<Self>, Fatal> {
        let member = dir.dir.join(DataDir::MEMBER);
        let source = if member.is_dir() { member } else { dir.dir.join(IMPORTING) };
        let is_interrupted = source.ends_with(IMPORTING);
        if !source.is_dir() {
            return Ok(None);
        }
        let is_beside_data = !is_interrupted && Path::new(&dir.db).exists();
        let found = if is_beside_data { None } else { Self::read(dir, &source)? };
        if found.is_none() {
            dir.refuse_etcd_data()?;
            let why = "the interrupted import cannot continue; restore the snapshot again";
            return Err(Fatal::failure(format!("{}: {why}", source.display())));
        }
        Ok(found)
    }

    fn read(dir: &DataDir, source: &Path) -> Result<Option<Self>, Fatal> {
        let mut cluster = None;
        for path in [wal_files(&source.join("wal"))?, wal_files(dir.log.as_ref())?].concat() {
            cluster = RestoredCluster::read(wal_start(&path).map_err(failed(&path))?);
            if cluster.is_none() {
                break;
            }
        }
        let Some(cluster) = cluster else { return Ok(None) };
        let db = source.join("snap/db");
        let lock = File::open(&db).map_err(failed(&db))?;
        if lock.try_lock().is_err() {
            return Err(Fatal::failure(format!("{} is in use; stop etcd first", db.display())));
        }
        Ok(Some(Self { dir: dir.clone(), source: source.to_owned(), cluster, _lock: lock }))
    }

    /// Creates the node's files. etcd's are unchanged if their contents cannot be imported.
    pub(crate) fn import(self, config: &Config) -> Result<(), Fatal> {
        let dir = &self.dir.dir;
        let importing = dir.join(IMPORTING);
        if !config.storage.db.exists() {
            let db = self.source.join("snap/db");
            // etcdutl has verified the checksum, and removed it.
            let import = Import::open(&db, config, true)?;
            if import.has_lost_authentication() {
                let message = format!(
                    "{} was not imported: mmapd saved its snapshot with authentication enabled, and \
                     etcdutl has dropped the accounts. Restore the snapshot with `mmapd restore`",
                    dir.display()
                );
                return Err(Fatal { exit: Exit::Config, message });
            }
            self.set_aside(&importing).map_err(failed(dir))?;
            let keys = from_etcd(&with_members(config), &db, import)?.keys;
            let _ = writeln!(
                io::stderr(),
                "mmapd: imported {} that etcdutl had restored",
                api::show_keys(keys)
            );
        } else if self.source == importing {
            resume(config)?;
        } else {
            let db = config.storage.db.display();
            let message =
                format!("{db} already exists, so {} was not imported", self.source.display());
            return Err(Fatal { exit: Exit::Config, message });
        }
        let imported = dir.join(IMPORTED);
        if imported.exists() {
            fs::remove_dir_all(&imported).map_err(failed(&imported))?;
        }
        rename(&importing, &imported).map_err(failed(&importing))?;
        let _ = writeln!(io::stderr(), "mmapd: {} is no longer needed", imported.display());
        Ok(())
    }

    /// Frees the name `member`, and `--wal-dir`, which may be on another file system.
    fn set_aside(&self, importing: &Path) -> io::Result<()> {
        rename(&self.source, importing)?;
        keep_etcd_out(&self.dir.dir)?;
        for path in list_wal(self.dir.log.as_ref())? {
            let wal = importing.join("wal");
            fs::create_dir_all(&wal)?;
            files::write(&wal.join(path.file_name().unwrap_or_default()), &wal_start(&path)?)?;
            File::open(importing)?.sync_all()?;
            fs::remove_file(path)?;
        }
        Ok(())
    }
}

/// A restore without members would leave them to the flags of a later start.
fn with_members(config: &Config) -> Config {
    let mut config = config.clone();
    if config.cluster.peers.is_empty() {
        config.cluster.peers.push(Peer { id: config.node.id, url: config.node.advertise.clone() });
    }
    config
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    File::open(store::disk::parent(to))?.sync_all()
}

fn wal_files(dir: &Path) -> Result<Vec<PathBuf>, Fatal> {
    list_wal(dir).map_err(failed(dir))
}

fn list_wal(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|it| it == "wal"));
    Ok(paths)
}

fn wal_start(path: &Path) -> io::Result<Bytes> {
    let mut start = Vec::new();
    File::open(path)?.take(RESTORED_MAX).read_to_end(&mut start)?;
    Ok(start.into())
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Fatal {
    move |error| Fatal { exit: Exit::Io, message: format!("{}: {error}", path.display()) }
}
