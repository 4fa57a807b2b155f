//! Why a step of the archiver, or a request to an archive, failed.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// An operator has to change something.
    #[error("{0}")]
    Config(String),
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The destination rejects the request until someone intervenes: a permission or the bucket is
    /// missing, the region is wrong, or the certificate is not trusted.
    #[error("{0}")]
    Denied(String),
    #[error("object {0} is missing")]
    Missing(String),
    /// An object exists, but is truncated, corrupt or in cold storage.
    #[error("object {object} {why}")]
    Corrupt { object: String, why: String },
    /// The node has lost its leadership or is stopping, or the destination has changed.
    #[error("the work was interrupted")]
    Interrupted,
}

impl Fault {
    pub(crate) fn encrypted_archive() -> Self {
        Self::Config(
            "the archive is encrypted, but backup.encrypt_to is not set: set it, or use a new URL \
             for backups in clear text"
                .into(),
        )
    }

    pub fn unavailable(why: impl std::fmt::Display) -> Self {
        Self::Unavailable(why.to_string())
    }

    pub fn corrupt(object: &str, why: impl std::fmt::Display) -> Self {
        Self::Corrupt { object: object.to_owned(), why: format!("is corrupt: {why}") }
    }
}
