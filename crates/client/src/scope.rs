//! Clients whose keys and lock names are relative to a prefix.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::transport::Client;
use super::types::{Entry, bytes_of};
use api::encoding::{encode, encode_key};

impl Client {
    /// Returns a client that adds `prefix` to keys and lock names, and removes it from results.
    /// Listings, watches and [`Client::delete_all`] cover only the prefix. Scopes nest, and share
    /// their connections.
    ///
    /// A scope is not access control. Lease IDs, accounts, quotas and usage reports are not scoped.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// client.scoped("billing/").put("currency", "EUR").await?;
    /// assert!(client.get("billing/currency").await?.is_some());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn scoped(&self, prefix: impl AsRef<[u8]>) -> Self {
        let mut scoped = self.clone();
        scoped.scope = Scope(self.scope.full(prefix).into());
        scoped
    }
}

/// A client's prefix, which is empty by default.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope(Bytes);

impl Scope {
    pub(super) fn prefix(&self) -> Option<&[u8]> {
        (!self.0.is_empty()).then_some(&self.0[..])
    }

    pub(super) fn full(&self, name: impl AsRef<[u8]>) -> Vec<u8> {
        [&self.0[..], name.as_ref()].concat()
    }

    /// Like [`Self::full`], for an argument that must not be empty. An empty one stays empty, so
    /// that the server rejects it instead of, say, deleting the whole scope.
    pub(super) fn nonempty(&self, name: impl AsRef<[u8]>) -> Vec<u8> {
        if name.as_ref().is_empty() { Vec::new() } else { self.full(name) }
    }

    /// Makes a name relative. Returns whether it is in the scope.
    pub(super) fn strip(&self, name: &mut Bytes) -> bool {
        let is_inside = name.starts_with(&self.0);
        if is_inside {
            bytes::Buf::advance(name, self.0.len());
        }
        is_inside
    }

    pub(super) fn strip_entries<'a>(&self, entries: impl IntoIterator<Item = &'a mut Entry>) {
        for entry in entries {
            self.strip(&mut entry.key);
        }
    }

    /// Makes a key relative that is in one of two JSON fields.
    pub(super) fn strip_fields(&self, text: &mut Option<String>, base64: &mut Option<String>) {
        if let Ok(mut key) = bytes_of(text.take(), base64.take(), "key") {
            self.strip(&mut key);
            (*text, *base64) = encode_key(&key);
        }
    }

    /// Makes a common prefix of a page relative. It is in base64 if it is not UTF-8.
    pub(super) fn strip_group(&self, group: &mut String) {
        let Some(prefix) = self.prefix() else { return };
        let decoded = STANDARD.decode(&group).unwrap_or_default();
        if let Some(rest) = group.as_bytes().strip_prefix(prefix).or(decoded.strip_prefix(prefix)) {
            let (text, _) = encode(rest);
            *group = text.into_owned();
        }
    }

    /// Adds the prefix to the fields that select keys in a transaction's step or comparison.
    pub(super) fn expand_fields(&self, object: &mut serde_json::Value) {
        let Some(object) = object.as_object_mut().filter(|_| !self.0.is_empty()) else { return };
        for field in ["key", "prefix", "start", "end"] {
            let base64_field = format!("{field}_b64");
            let mut take = |field: &str| Some(object.remove(field)?.as_str()?.to_owned());
            if let Ok(name) = bytes_of(take(field), take(&base64_field), field) {
                object.insert(base64_field, STANDARD.encode(self.full(name)).into());
            }
        }
    }
}
