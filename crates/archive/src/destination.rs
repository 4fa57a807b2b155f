//! Validates an archive's location and the settings to access it, without any network access.
//!
//! Without credentials, `object_store` would query the cloud's metadata service. A client can
//! only be built from a [`Destination`], which has keys or the operator's request for that service.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use crate::cloud::{Access, Lookup, Provider, nonempty};
use archive_engine::Fault;
use settings::Config;
use settings::cluster::Stored;
use state::backup::ACCESS_SETTINGS;

/// Where an archive is stored.
#[derive(Debug)]
pub struct Destination {
    pub(crate) url: String,
    pub(crate) service: Service,
}

#[derive(Debug)]
pub(crate) enum Service {
    Directory(PathBuf),
    Cloud(Box<Access>),
}

impl Destination {
    /// Validates `url`. The cloud's environment variables supply what `settings` leaves empty.
    pub fn new(url: &str, settings: &settings::Backup) -> Result<Self, Fault> {
        Self::parse(url.trim(), settings, &|name| nonempty(&std::env::var(name).ok()?))
    }

    /// Like [`Self::new`], for commands without a config file: the settings are the
    /// `MMAPD_BACKUP__*` environment variables.
    pub fn from_environment(url: &str) -> Result<Self, Fault> {
        Self::new(url, &Self::settings_in_environment()?)
    }

    /// The settings that [`Self::from_environment`] uses.
    pub fn settings_in_environment() -> Result<settings::Backup, Fault> {
        let env = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .filter(|(name, _)| name.starts_with("MMAPD_BACKUP__"));
        let loaded =
            settings::load(&settings::Sources { env: env.collect(), ..Default::default() });
        Ok(loaded.map_err(|why| Fault::Config(why.to_string()))?.config.backup)
    }

    /// The warning for a valid `url` that is accepted only because an archive is already there.
    #[must_use]
    pub fn warning(url: &str) -> Option<String> {
        let path = local_path(url.trim())?;
        let (mistake, _) = mistake(path)?;
        Some(format!(
            "the archive's location {mistake}, but it is the local directory {}: the backups are \
             on this machine only, unless something is mounted there",
            resolve(path)?.display()
        ))
    }

    /// The warning if requests go through a proxy, which may be meant for other programs.
    #[must_use]
    pub fn proxy_warning(&self) -> Option<String> {
        let Service::Cloud(access) = &self.service else { return None };
        let name = access.provider.name();
        Some(format!("backups to {name} use a proxy, because {}", access.proxy.as_ref()?.advice))
    }

    /// Fails if backups to this destination could change what `backup.restore_from` names, or would
    /// lack the requested encryption.
    pub(crate) fn check_writable(&self, settings: &settings::Backup) -> Result<(), Fault> {
        if matches!(&self.service, Service::Cloud(access) if access.provider != Provider::S3)
            && nonempty(&settings.kms_key_id)
                .or(nonempty(&settings.server_side_encryption))
                .is_some()
        {
            return Err(Fault::Config(
                "backup.kms_key_id and backup.server_side_encryption apply only to S3; remove them, \
                 and set a default key on the bucket or storage account"
                    .into(),
            ));
        }
        let source = settings.restore_from.trim();
        if source.is_empty() {
            return Ok(());
        }
        let [own, source] = [&self.url, source].map(location);
        if own.starts_with(&source) || source.starts_with(&own) {
            return Err(Fault::Config(
                "the destination overlaps backup.restore_from, which is never written to; back up \
                 elsewhere, or remove one of the settings"
                    .into(),
            ));
        }
        Ok(())
    }

    /// No error quotes the URL, because it may contain a password.
    fn parse(url: &str, settings: &settings::Backup, env: Lookup<'_>) -> Result<Self, Fault> {
        let service = match local_path(url) {
            Some(path) => Service::Directory(directory(path)?),
            None => Service::Cloud(Box::new(Access::parse(url, settings, env)?)),
        };
        Ok(Self { url: url.trim_end_matches('/').to_owned(), service })
    }
}

pub(crate) fn local_path(url: &str) -> Option<&str> {
    match url.split_once("://") {
        None => Some(url),
        Some(("file", path)) if path.starts_with('/') => Some(path),
        Some(_) => None,
    }
}

/// A form of `url` that is equal for all spellings of one directory.
pub(crate) fn location(url: &str) -> PathBuf {
    local_path(url).and_then(resolve).unwrap_or_else(|| url.into())
}

/// A form of `url` that means the same in any working directory.
pub(crate) fn absolute_url(url: &str) -> String {
    let is_relative = local_path(url).is_some_and(|path| !path.starts_with('/'));
    if is_relative { location(url).display().to_string() } else { url.into() }
}

fn directory(text: &str) -> Result<PathBuf, Fault> {
    let invalid = || Fault::Config("the archive's directory is not a valid path".into());
    let path = resolve(text).ok_or_else(invalid)?;
    match mistake(text) {
        // Version 0.3.0 created such directories.
        Some((mistake, remedy)) if !has_archive(&path) => Err(Fault::Config(format!(
            "invalid archive URL: it {mistake}; {remedy}, or a directory's full path"
        ))),
        Some(_) | None => Ok(path),
    }
}

/// The directory may not exist yet, so only its existing ancestor can be resolved.
fn resolve(text: &str) -> Option<PathBuf> {
    let path = std::path::absolute(text).ok().filter(|_| !text.contains(char::is_control))?;
    let real = |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    path.ancestors().find_map(real)
}

/// Why `path` was probably not meant as a local directory, and the remedy.
fn mistake(path: &str) -> Option<(&'static str, &'static str)> {
    const URL: (&str, &str) = ("looks like a mistyped URL", "use s3://BUCKET/PREFIX");
    const SHARE: (&str, &str) =
        ("looks like a network address", "use the share's mount point, s3://BUCKET/PREFIX");
    const SHELL: (&str, &str) = ("needs a shell to expand or unquote it", URL.1);
    const SCHEMES: [&str; 8] = ["s3", "s3a", "arn", "file", "gs", "az", "http", "https"];

    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    let first = first.to_ascii_lowercase();
    let is_word = first.starts_with(|c: char| c.is_ascii_alphanumeric());
    let has_scheme = first.split_once([':', ';']).is_some_and(|(it, _)| SCHEMES.contains(&it));
    let is_domain = first.starts_with("s3.")
        || [".com", ".net", ".org", ".io"].iter().any(|end| first.ends_with(end));
    if path.starts_with(['~', '$', '"', '\'']) {
        Some(SHELL)
    } else if path.contains("AccountKey=") {
        Some(("looks like a connection string", "use az://ACCOUNT/CONTAINER/PREFIX"))
    } else if has_scheme || is_word && (rest.starts_with('/') || is_domain) {
        Some(URL)
    } else if path.starts_with("//") || first.contains([':', '\\']) {
        Some(SHARE)
    } else {
        first.parse::<Ipv4Addr>().is_ok().then_some(SHARE)
    }
}

/// Whether `path` is the archive of a cluster, or contains one.
fn has_archive(path: &Path) -> bool {
    let children = std::fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
    children.chain([path.to_owned()]).any(|it| it.join("full").is_dir())
}

/// The values of those [`ACCESS_SETTINGS`] that are in `stored` or differ from their defaults.
pub(crate) fn access_settings(settings: &settings::Backup, stored: &Stored) -> Stored {
    let defaults = Config::default().cluster_values();
    let mut values = Config { backup: settings.clone(), ..Config::default() }.cluster_values();
    values.retain(|name, value| {
        let is_set = stored.contains_key(name) || defaults.get(name) != Some(value);
        is_set && ACCESS_SETTINGS.contains(&name.as_str())
    });
    values
}

/// These tests only parse. They build no client, so a broken check cannot open a connection.
#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<Destination, Fault> {
        let settings =
            settings::Backup { endpoint: "http://127.0.0.1:1".into(), ..Default::default() };
        Destination::parse(url, &settings, &|name| name.contains("_ACCESS_KEY").then(|| "x".into()))
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        let urls = [
            "",
            "s3://",
            "s3://id:hunter2@b",
            "s3://b/../p",
            "gcs://b",
            "S3://b",
            "s3:/b",
            "S3:/b",
            "s3:b",
            "s3//b",
            "s3;/b",
            "https//s3.example.com/b",
            "file:/mnt/b",
            "arn:aws:s3:::b",
            "b.s3.amazonaws.com/p",
            "nas:/export",
            "id:hunter2@nas:export",
            "[fd00::1]:/export",
            "192.0.2.1/export",
            "//nas/share",
            "file:////nas/share",
            r"\\nas\share",
            "~/b",
            "$HOME/b",
            "\"/mnt/b\"",
        ];
        for url in urls {
            assert!(!parse(url).expect_err(url).to_string().contains("hunter2"));
        }
    }

    #[test]
    fn ordinary_locations_are_accepted_without_a_warning() {
        for url in ["s3://b", "b", "s3/b", "..//b", "./nas:/b", "/mnt//12:00", "file:///mnt/b"] {
            parse(url).expect(url);
            assert_eq!(Destination::warning(url), None);
        }
    }
}
