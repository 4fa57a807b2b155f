//! Validates an archive's location and credentials, without any network access.
//!
//! Without credentials, `object_store` would query the cloud's metadata service. An S3 client can
//! only be built from a [`Destination`], which has keys or the operator's request for that service.

use std::fmt;
use std::path::PathBuf;

use object_store::path::Path;
use reqwest::Url;

use crate::error::Error;

/// Where an archive is stored.
#[derive(Debug)]
pub struct Destination {
    pub(crate) url: String,
    pub(crate) service: Service,
}

#[derive(Debug)]
pub(crate) enum Service {
    Directory(PathBuf),
    S3(Box<S3>),
}

#[derive(Debug)]
pub(crate) struct S3 {
    pub(crate) bucket: String,
    pub(crate) prefix: Path,
    pub(crate) endpoint: Option<String>,
    pub(crate) region: Option<String>,
    pub(crate) credentials: Credentials,
}

pub(crate) enum Credentials {
    Keys { id: String, secret: String, token: Option<String> },
    Instance,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

fn invalid(why: impl Into<String>) -> Error {
    Error::Config(why.into())
}

fn nonempty(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

impl Destination {
    /// Validates `url`. The `AWS_*` environment variables supply what `settings` leaves empty.
    pub fn new(url: &str, settings: &settings::Backup) -> Result<Self, Error> {
        Self::parse(url.trim(), settings, &|name| nonempty(&std::env::var(name).ok()?))
    }

    /// No error quotes the URL, because it may contain a password.
    fn parse(url: &str, settings: &settings::Backup, env: Lookup<'_>) -> Result<Self, Error> {
        let service = match url.split_once("://") {
            None => directory(url)?,
            Some(("file", path)) if path.starts_with('/') => directory(path)?,
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
                let is_valid =
                    !bucket.is_empty() && bucket.chars().all(is_name) && !rest.contains(['?', '@']);
                let prefix = Path::parse(prefix).ok().filter(|_| is_valid).ok_or_else(|| {
                    invalid(
                        "invalid S3 URL: use s3://BUCKET/PREFIX, without credentials or a query",
                    )
                })?;
                let s3 = S3 {
                    credentials: credentials(settings, env)?,
                    bucket: bucket.to_owned(),
                    prefix,
                    endpoint: endpoint(settings, env)?,
                    region: nonempty(&settings.region).or_else(|| env("AWS_REGION")),
                };
                if s3.region.as_ref().is_some_and(|region| !region.chars().all(is_name)) {
                    return Err(invalid("invalid S3 region: use a name such as eu-west-1"));
                }
                Service::S3(Box::new(s3))
            }
            Some(_) => {
                return Err(invalid(
                    "unsupported archive URL: use s3://BUCKET/PREFIX or a directory",
                ));
            }
        };
        Ok(Self { url: url.trim_end_matches('/').to_owned(), service })
    }
}

fn directory(text: &str) -> Result<Service, Error> {
    if text.starts_with(['~', '$']) || text.starts_with("s3:") {
        return Err(invalid(
            "invalid archive URL: use s3://BUCKET/PREFIX or a directory's full path",
        ));
    }
    // The directory may not exist yet, so only its existing ancestor can be resolved.
    let resolve = || {
        let path = std::path::absolute(text).ok()?;
        let real = |above: &std::path::Path| {
            Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?))
        };
        path.ancestors().find_map(real).map(Service::Directory)
    };
    resolve().ok_or_else(|| invalid("the archive's directory is not a valid path"))
}

fn endpoint(settings: &settings::Backup, env: Lookup<'_>) -> Result<Option<String>, Error> {
    let Some(text) = nonempty(&settings.endpoint).or_else(|| env("AWS_ENDPOINT_URL")) else {
        return Ok(None);
    };
    let url = Url::parse(&text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']));
    let why = "invalid S3 endpoint: use a URL such as https://s3.example.com, without credentials";
    url.map(|url| Some(url.into())).ok_or_else(|| invalid(why))
}

fn credentials(settings: &settings::Backup, env: Lookup<'_>) -> Result<Credentials, Error> {
    if settings.credentials.as_os_str().is_empty() {
        let instance = settings.instance_credentials.then_some(Credentials::Instance);
        return keys(env).or(instance).ok_or_else(|| {
            invalid(
                "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or on a node \
                 backup.credentials or backup.instance_credentials",
            )
        });
    }
    let text = std::fs::read_to_string(&settings.credentials)
        .map_err(|error| invalid(format!("cannot read the file in backup.credentials: {error}")))?;
    let in_file = |name: &str| {
        let pairs = text.trim_start_matches('\u{feff}').lines().filter_map(|it| it.split_once('='));
        let mut found = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
        let (_, value) = found.next().filter(|_| found.next().is_none())?;
        nonempty(value.trim().trim_matches(['"', '\'']))
    };
    keys(&in_file).ok_or_else(|| {
        invalid(
            "no S3 credentials: the file in backup.credentials needs one line \
             AWS_ACCESS_KEY_ID=... and one line AWS_SECRET_ACCESS_KEY=...",
        )
    })
}

fn keys(lookup: Lookup<'_>) -> Option<Credentials> {
    let value = |name| lookup(name).filter(|text| text.chars().all(|c| c.is_ascii_graphic()));
    Some(Credentials::Keys {
        id: value("AWS_ACCESS_KEY_ID")?,
        secret: value("AWS_SECRET_ACCESS_KEY")?,
        token: value("AWS_SESSION_TOKEN"),
    })
}

/// These tests only parse. They build no client, so a broken check cannot open a connection.
#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> settings::Backup {
        settings::Backup { endpoint: "http://127.0.0.1:1".into(), ..Default::default() }
    }

    #[test]
    fn s3_without_both_keys_is_rejected() {
        for only in ["", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"] {
            let env = |name: &str| (name == only).then(|| "x".to_owned());
            let error = Destination::parse("s3://b/p", &settings(), &env).unwrap_err();
            assert!(error.to_string().starts_with("no S3 credentials"), "{error}");
        }
    }

    #[test]
    fn a_credentials_file_needs_exactly_one_pair_of_keys() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let settings = settings::Backup { credentials: file.path().into(), ..settings() };
        let pair = "[default]\r\naws_access_key_id = id\r\nAWS_SECRET_ACCESS_KEY=\"hunter2\"\r\n";
        for text in [pair, "", &pair.replace("hunter2", ""), &pair.repeat(2)] {
            std::fs::write(&file, text).unwrap();
            let parsed = Destination::parse("s3://b", &settings, &|_| Some("x".into()));
            assert_eq!(parsed.is_ok(), text == pair, "{text}");
            assert!(!format!("{parsed:?}").contains("hunter2"));
        }
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        for url in ["", "s3://", "s3:/b", "s3://id:hunter2@b", "s3://b/../p", "gs://b", "~/b"] {
            let error = Destination::parse(url, &settings(), &|_| Some("x".into())).unwrap_err();
            assert!(!error.to_string().contains("hunter2"));
        }
    }
}
