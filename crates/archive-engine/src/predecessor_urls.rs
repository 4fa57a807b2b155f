//! Where the clusters that this one has replaced sent their backups.
//!
//! After a recovery from a replica of the archive, an old site that returns still uploads to the
//! original. The two clusters share no URL, so the successor's leader also lists the original.

use crate::fault::Fault;
use state::backup::PREDECESSOR_URLS;
use state::{Table, View};

const URLS_MAX: usize = 8;

/// Newest first. They have a row of their own, which only a recovery writes, so they outlast changes
/// of the backup URL, and releases that do not know them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PredecessorUrls(Vec<String>);

impl PredecessorUrls {
    /// An unreadable row counts as empty, so that it cannot block a recovery.
    pub fn of(view: &View) -> Result<Self, Fault> {
        let row = view.catalog_row(Table::Archive, PREDECESSOR_URLS).map_err(Fault::unavailable)?;
        Ok(Self(row.and_then(|row| serde_json::from_slice(row).ok()).unwrap_or_default()))
    }

    /// `None` if no row is needed.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        (!self.0.is_empty()).then(|| serde_json::to_vec(&self.0).expect("plain data"))
    }

    /// Those of this cluster's successor. `url` is this cluster's, or empty if it has no backups.
    #[must_use]
    pub fn of_successor(&self, url: &str) -> Self {
        let older = self.0.iter().map(String::as_str).filter(|it| *it != url);
        let urls = [url].into_iter().chain(older).filter(|it| !it.is_empty());
        Self(urls.take(URLS_MAX).map(Into::into).collect())
    }

    /// The URLs that a leader lists besides its `own`. It uses its current credentials and endpoint,
    /// so they must be at the same service.
    pub fn to_list<'a>(&'a self, own: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .map(String::as_str)
            .filter(move |it| *it != own && service(it) == service(own))
    }
}

/// The scheme, and Azure's storage account, which is part of the host name.
fn service(url: &str) -> (&str, &str) {
    match url.split_once("://") {
        Some(("az", location)) => ("az", location.split('/').next().unwrap_or_default()),
        Some((scheme, _)) => (scheme, ""),
        None => ("file", ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(urls: &[&str]) -> PredecessorUrls {
        urls.iter().fold(PredecessorUrls::default(), |all, url| all.of_successor(url))
    }

    #[test]
    fn credentials_stay_with_their_service() {
        let urls = after(&["s3://a/p", "gs://a", "az://a/c", "az://b/c", "/a", "file:///b"]);
        for (own, listed) in [
            ("s3://b", &["s3://a/p"][..]),
            ("s3://a/p", &[]),
            ("gs://b", &["gs://a"]),
            ("az://a/d", &["az://a/c"]),
            ("az://c/c", &[]),
            ("/c", &["file:///b", "/a"]),
        ] {
            assert_eq!(urls.to_list(own).collect::<Vec<_>>(), listed, "{own}");
        }
    }

    #[test]
    fn repeated_recoveries_keep_the_newest_distinct_urls() {
        assert_eq!(after(&["a", "b", "", "a", "a"]).0, ["a", "b"]);
        assert_eq!(after(&["1", "2", "3", "4", "5", "6", "7", "8", "9"]).0.concat(), "98765432");
        assert_eq!(after(&[""]).encode(), None);
    }
}
