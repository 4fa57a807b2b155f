//! What differs between the clouds. The other modules dispatch through these types.

use object_store::ObjectStore;
use object_store::list::PaginatedListStore;

use super::access::{Lookup, nonempty};
use super::{azure, google, s3};
use api::text::credentials;
use archive_engine::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Azure,
    Google,
}

/// Validated credentials. They must not implement `Debug`.
#[derive(PartialEq, Eq)]
pub(super) enum Secret {
    S3 {
        key_id: String,
        secret_key: String,
        token: Option<String>,
    },
    Azure(azure::Login),
    /// A service account's key, in JSON.
    Google(String),
}

impl Secret {
    /// Whether requests carry a temporary token that the client obtains with this secret.
    pub(super) fn yields_tokens(&self) -> bool {
        match self {
            Self::S3 { .. } => false,
            Self::Azure(login) => login.is_application(),
            Self::Google(_) => true,
        }
    }

    pub(super) fn sas_expires_ms(&self) -> Option<u64> {
        match self {
            Self::Azure(login) => login.sas_expires_ms(),
            Self::S3 { .. } | Self::Google(_) => None,
        }
    }
}

/// The settings that only one provider has.
#[derive(Debug)]
pub(super) enum Options {
    S3(s3::Options),
    Azure(azure::Options),
    Google,
}

pub(super) trait PagedStore: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> PagedStore for T {}

/// A client with one set of credentials.
pub(super) struct Client {
    pub(super) store: Box<dyn PagedStore>,
    /// Replaces the store's deletion.
    pub(super) deleter: Option<azure::Deleter>,
}

impl Provider {
    /// A URL's provider, and what follows its scheme.
    pub(crate) fn of_url(url: &str) -> Option<(Self, &str)> {
        match url.split_once("://")? {
            ("s3", location) => Some((Self::S3, location)),
            ("az", location) => Some((Self::Azure, location)),
            ("gs", location) => Some((Self::Google, location)),
            _ => None,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::S3 => "S3",
            Self::Azure => "Azure",
            Self::Google => "Google Cloud",
        }
    }

    pub(super) fn url_form(self) -> &'static str {
        match self {
            Self::S3 => "s3://BUCKET/PREFIX",
            Self::Azure => "az://ACCOUNT/CONTAINER/PREFIX",
            Self::Google => "gs://BUCKET/PREFIX",
        }
    }

    pub(super) fn key_variables(self) -> &'static str {
        match self {
            Self::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Self::Azure => "AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN, AZURE_CLIENT_SECRET",
            Self::Google => "GOOGLE_APPLICATION_CREDENTIALS, GOOGLE_SERVICE_ACCOUNT_KEY",
        }
    }

    pub(super) fn secret_in_variables(self, lookup: Lookup<'_>) -> Result<Option<Secret>, Fault> {
        match self {
            Self::S3 => Ok(s3::secret(lookup)),
            Self::Azure => Ok(azure::Login::find(lookup)?.map(Secret::Azure)),
            Self::Google => {
                let name = "GOOGLE_SERVICE_ACCOUNT_KEY";
                lookup(name).map(|json| google::secret(&json, name, name)).transpose()
            }
        }
    }

    /// Parses the credentials file that `setting` names. Errors call it `source`.
    pub(super) fn secret_in_file(
        self,
        text: &str,
        source: &str,
        setting: &str,
    ) -> Result<Secret, Fault> {
        let needed = match self {
            Self::S3 => "one line AWS_ACCESS_KEY_ID=... and one line AWS_SECRET_ACCESS_KEY=...",
            Self::Azure => {
                "one line AZURE_STORAGE_KEY=..., AZURE_STORAGE_SAS_TOKEN=... or \
                 AZURE_CLIENT_SECRET=..."
            }
            Self::Google => return google::secret(text, source, setting),
        };
        let in_file = |name: &str| {
            let mut found = credentials(text).filter(|line| line.name.eq_ignore_ascii_case(name));
            let line = found.next().filter(|_| found.next().is_none())?;
            nonempty(line.value)
        };
        self.secret_in_variables(&in_file)?.ok_or_else(|| {
            Fault::Config(format!("no {} credentials: {source} needs {needed}", self.name()))
        })
    }
}
