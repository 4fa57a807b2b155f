//! The restore with which a cluster with automatic membership begins after all its nodes were lost.

use crate::destination::{Destination, Service};
use crate::error::Error;
use crate::replay::Target;
use crate::restore::Archive;
use crate::source::Progress;
use replica::node::bootstrap::{delete_restored, restored_archive};
use replica::node::offline::restore::{DEFAULT_BUMP, restore};
use settings::Config;

/// Gives an empty node the data that the cluster begins with: the latest point at `backup.url`, or
/// nothing if there is no archive. It can be repeated. `say` receives the progress.
///
/// # Errors
/// Why the node must not bootstrap yet.
pub fn prepare_bootstrap(config: &Config, say: &dyn Fn(String)) -> Result<(), String> {
    prepare(config, say).map_err(|error| error.to_string().replace("--identity", "backup.identity"))
}

fn prepare(config: &Config, say: &dyn Fn(String)) -> Result<(), Error> {
    let backup = &config.backup;
    let report = |progress| match progress {
        Progress::Retrying(why) => say(format!("reading the archive: {why}")),
        Progress::Warning(why) => telemetry::log!(WARN, "{why}"),
        Progress::Started(_) | Progress::Read(_) => {}
    };
    let Some(mut archive) = find(backup, &report)? else { return Ok(delete_restored(config)?) };
    let url = archive.url().to_owned();
    if !backup.restore {
        return Err(Error::config(format!(
            "{url} has an archive; set backup.restore = true to restore it, or change backup.url \
             to start empty"
        )));
    }
    let point = format!("{url}@{}", archive.last_entry());
    if restored_archive(config)?.as_ref() == Some(&point) {
        return Ok(());
    }
    if !backup.identity.as_os_str().is_empty() {
        archive = archive.with_identity(&backup.identity)?;
    }
    delete_restored(config)?;
    say(format!("restoring {url}"));
    let restored = restore(config, DEFAULT_BUMP, |draft| {
        draft.archive = Some(point);
        archive.restore(draft, Target::Latest)
    });
    let (done, reached) =
        restored.map_err(|why: Error| Error::config(format!("cannot restore {url}: {why}")))?;
    telemetry::log!(WARN, %url, point = %reached.point, keys = done.keys, "restored the archive");
    Ok(())
}

fn find<'a>(
    backup: &settings::Backup,
    report: &'a dyn Fn(Progress),
) -> Result<Option<Archive<'a>>, Error> {
    if backup.url.is_empty() {
        return Ok(None);
    }
    let destination = Destination::new(&backup.url, backup)?;
    // Its volume may not be mounted.
    if matches!(&destination.service, Service::Directory(path) if !path.is_dir()) {
        let why = format!("the directory {} does not exist; mount or create it", destination.url);
        return Err(Error::config(why));
    }
    Archive::newest(destination, report)
}
