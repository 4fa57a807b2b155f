//! Catches a prefix that lacks its final slash, such as `shop`, which also matches `shop-payments/`.

use super::{Failure, show};
use client::Client;
use keyrange::KeyRange;

/// Whether a prefix matches keys in its folder, and others. The key with its own name is neither.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Matches {
    has_folder: bool,
    has_others: bool,
}

impl Matches {
    /// Of the current keys. A caller that may not read them finds none.
    pub(super) async fn read(client: &Client, prefix: &[u8]) -> Result<Self, Failure> {
        let Some(end) = KeyRange::prefix(prefix).end.filter(|_| !prefix.ends_with(b"/")) else {
            return Ok(Self::default());
        };
        let has_key = async |start: &[u8], end: &[u8]| match client
            .list()
            .range(start, end)
            .keys_only()
            .limit(1)
            .page()
            .await
        {
            Err(error) if error.is("forbidden") => Ok(false),
            page => Ok(!page.map_err(Failure::of_read)?.items.is_empty()),
        };
        // `0` is the byte after the slash.
        let [first, folder, after] = [b"\0", b"/", b"0"].map(|next| [prefix, next].concat());
        let has_folder: Result<bool, Failure> = has_key(&folder, &after).await;
        if !has_folder? {
            return Ok(Self::default());
        }
        let has_others = has_key(&first, &folder).await? || has_key(&after, &end).await?;
        Ok(Self { has_folder: true, has_others })
    }

    /// Adds keys that begin with the prefix.
    pub(super) fn with<'a>(mut self, prefix: &[u8], keys: impl Iterator<Item = &'a [u8]>) -> Self {
        for next in keys.filter_map(|key| key.get(prefix.len())) {
            *(if *next == b'/' { &mut self.has_folder } else { &mut self.has_others }) = true;
        }
        self
    }

    /// Rejects a prefix that matches both. `more` is a further remedy.
    pub(super) fn check(self, prefix: &[u8], more: &str) -> Result<(), Failure> {
        if !(self.has_folder && self.has_others) || prefix.ends_with(b"/") {
            return Ok(());
        }
        let name = show::text(prefix);
        Err(Failure::usage(format!(
            "the prefix {name:?} matches its folder and other keys, so nothing was changed; add the \
             final slash for the folder{more}"
        )))
    }
}
