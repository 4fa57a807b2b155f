//! Checks and repairs the files that a managed node has outside its store: those in `tls/`, and the
//! generated config file.

use std::path::{Path, PathBuf};

use super::journal::refuse_unfinished;
use super::{CONFIG_FILE, files};
use crate::exit::{Exit, Fatal};
use credentials::pki::Roster;
use credentials::stored::{CorruptFile, Credential, StoredRoster};
use replica::node::node_ids;
use replica::node::offline::{Checked, Files, Repair};
use service::enrollment::stored_roster;
use settings::{Config, Loaded, Sources, includes, load_with};

const CHECKSUM_LINE: &str = "# checksum ";

/// Appends a comment with the checksum of a generated config file.
pub(crate) fn with_checksum(text: &str) -> String {
    let checksum = crc32c::crc32c(text.as_bytes());
    format!("{text}{CHECKSUM_LINE}{checksum:08x} of the lines above; delete it if you edit them\n")
}

/// Makes a generated config file include exactly these files. Only a valid checksum is updated.
pub(crate) fn with_includes(text: &str, paths: &[PathBuf]) -> String {
    let above = text.split_once(CHECKSUM_LINE).map_or(text, |(above, _)| above);
    match text.strip_prefix(&with_checksum(above)) {
        Some(below) => {
            with_checksum(&includes::replace(above, paths)) + &includes::replace(below, &[])
        }
        None => includes::replace(text, paths),
    }
}

/// Operators may edit the generated config file, so a mismatch is only a warning.
fn config_warnings(paths: &[PathBuf]) -> Vec<String> {
    let is_changed = |path: &&PathBuf| {
        // Reading a pipe would consume it.
        let is_generated = path.ends_with(CONFIG_FILE) && path.is_file();
        let text = is_generated.then(|| files::read(path).ok()).flatten().unwrap_or_default();
        let Some((above, rest)) = text.split_once(CHECKSUM_LINE) else { return false };
        let checksum = rest.get(..8).and_then(|hex| u32::from_str_radix(hex, 16).ok());
        checksum.is_some_and(|it| it != crc32c::crc32c(above.as_bytes()))
    };
    let warning = |path: &PathBuf| {
        format!(
            "{} was edited or is corrupt; review its settings, then delete its checksum line",
            path.display()
        )
    };
    paths.iter().filter(is_changed).map(warning).collect()
}

/// Loads the settings of a node that is about to start, after repairing its credential files.
pub(crate) fn load_repaired(sources: &Sources) -> Result<Loaded, Fatal> {
    let mut warnings = config_warnings(&sources.files);
    let mut repaired = Ok(Vec::new());
    let loaded = load_with(sources, &mut |config| {
        repaired = refuse_unfinished(config).and_then(|()| repair(config));
        repaired.is_ok()
    });
    let loaded = repaired.and_then(|repairs| {
        warnings.extend(repairs);
        Ok(loaded?)
    });
    match loaded {
        Ok(mut loaded) => {
            loaded.warnings.extend(warnings);
            Ok(loaded)
        }
        Err(Fatal { exit, message }) => {
            warnings.insert(0, message);
            Err(Fatal { exit, message: warnings.join("\n") })
        }
    }
}

/// Returns a warning for each repaired file. Writes nothing unless all files can be repaired.
pub(crate) fn repair(config: &Config) -> Result<Vec<String>, Fatal> {
    let tls = &config.tls;
    let read = || files::read_all(tls).map_err(|fatal| Fatal { exit: Exit::Config, ..fatal });
    let stored = read()?;
    if stored.inspect(config.node.id, None).is_empty() && stored.interrupted_switch().is_none() {
        return Ok(Vec::new());
    }
    // The lock excludes a running node, whose files may be in the middle of an update.
    let has_store = config.storage.db.exists();
    let store = has_store.then(|| Files::open(&config.storage.db, &config.storage.log));
    let store = store.transpose()?;
    let replicated = store.as_ref().and_then(|store| replicated_roster(config, store));
    let stored = read()?;
    let found = stored.inspect(config.node.id, replicated.as_ref());
    let describe = |corrupt: &CorruptFile| {
        let path = files::path_of(tls, corrupt.file);
        format!("{} is corrupt: {}", path.display(), corrupt.why)
    };
    if let Some(lost) = found.iter().find(|it| it.replacement.is_none()) {
        let message = format!("{}; {}", describe(lost), remedy(lost, config).1);
        return Err(Fatal { exit: Exit::Config, message });
    }
    let mut warnings = Vec::new();
    for corrupt in &found {
        let replacement = corrupt.replacement.as_deref().unwrap_or_default();
        files::write(&files::path_of(tls, corrupt.file), replacement)?;
        warnings.push(format!("{}; {}", describe(corrupt), remedy(corrupt, config).1));
    }
    if let Some(key) = stored.interrupted_switch() {
        files::write(&tls.key, &key.pem())?;
    }
    Ok(warnings)
}

/// Fails if a credential file is corrupt, so that a running node does not load it.
pub(crate) fn verify(config: &Config) -> Result<(), Fatal> {
    if !config.tls.managed {
        return Ok(());
    }
    let found = files::read_all(&config.tls)?.inspect(config.node.id, None);
    let Some(corrupt) = found.first() else { return Ok(()) };
    let path = files::path_of(&config.tls, corrupt.file);
    Err(Fatal::failure(format!("{} is corrupt: {}", path.display(), corrupt.why)))
}

/// Adds the findings for `mmapd check`. Without `tls.managed`, it looks for a generated config file
/// beside the database.
pub(crate) fn check(
    config: &Config,
    config_files: &[PathBuf],
    store: &Files,
    checked: &mut Checked,
) -> Result<(), Fatal> {
    if !config.tls.managed {
        let path = config.storage.db.with_file_name(CONFIG_FILE);
        if !config_files.contains(&path) && path.with_file_name("tls").join("roster.json").exists()
        {
            match generated_config(&path, config) {
                Some(generated) => return check(&generated, &[path], store, checked),
                None => checked.notes.push(format!(
                    "the TLS files were not checked; pass --config {}",
                    path.display()
                )),
            }
        }
        return Ok(());
    }
    checked.notes.extend(config_warnings(config_files));
    let stored = files::read_all(&config.tls).map_err(|it| Fatal { exit: Exit::Io, ..it })?;
    let has_checksum =
        StoredRoster::decode(stored.roster.as_bytes()).is_some_and(|it| it.has_checksum);
    let replicated = if has_checksum { None } else { replicated_roster(config, store) };
    for corrupt in stored.inspect(config.node.id, replicated.as_ref()) {
        let path = files::path_of(&config.tls, corrupt.file);
        checked.add_credential_file(&path, corrupt.why, remedy(&corrupt, config));
    }
    Ok(())
}

/// The settings in `path`, if they are those of a managed node with the database of `given`.
fn generated_config(path: &Path, given: &Config) -> Option<Config> {
    let sources = Sources { files: vec![path.to_owned()], ..Sources::default() };
    let config = load_with(&sources, &mut |_| false).ok()?.config;
    let is_same = config.storage.db.canonicalize().ok()? == given.storage.db.canonicalize().ok()?;
    (config.tls.managed && is_same).then_some(config)
}

/// `None` if the database is unreadable, has no roster yet, or was restored from another cluster.
fn replicated_roster(config: &Config, store: &Files) -> Option<Roster> {
    let newest = store.newest(&node_ids(&config.members()), config.storage.map_max).ok()?;
    let cluster = &config.cluster.id;
    stored_roster(&newest.view).filter(|it| cluster.is_empty() || it.cluster == *cluster)
}

fn remedy(corrupt: &CorruptFile, config: &Config) -> (Repair, String) {
    let is_repairable = corrupt.replacement.is_some();
    let (repair, text) = match corrupt.file {
        Credential::Roster if is_repairable => {
            (Repair::Here, "the node restores it from its database at startup".into())
        }
        Credential::Roster => (Repair::Peers, "copy it from another member".into()),
        Credential::Ca => (Repair::Here, "the node restores it from the roster at startup".into()),
        Credential::Certificate if is_repairable => {
            (Repair::Here, "the node issues itself a new one at startup".into())
        }
        Credential::Certificate => (
            Repair::Peers,
            "run `mmapd join` in this directory with a new join token; the node keeps its data".into(),
        ),
        Credential::Key if is_repairable => (Repair::Here, "the node rewrites it at startup".into()),
        Credential::Key => (
            Repair::No,
            format!(
                "the key has no other copy: run `mmapd join --replace {}` in an empty directory, \
                 or for a single node see \"Credential files\" in docs/recovery.md",
                config.node.id
            ),
        ),
        Credential::NextKey => (Repair::Here, "the node creates another key".into()),
        Credential::CaKeys => (
            Repair::Peers,
            "the node fetches the key from another voter; if there is none, run `mmapctl ca rotate`"
                .into(),
        ),
    };
    (repair, text)
}
